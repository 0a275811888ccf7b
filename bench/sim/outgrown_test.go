package sim

import (
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
)

// growingChats returns interleaved chats that grow from 2,000 tokens to a little more than the
// given length.
func growingChats(chats uint64, tokens int) *trace.Trace {
	tr := new(trace.Trace)
	for chat := uint64(1); chat <= chats; chat++ {
		s := trace.Session{Start: time.Duration(chat) * 10 * time.Second}
		for i := range 40 {
			r := prompt(chat, min(2000*(i+1), tokens)+50*i)
			r.After, r.Think, r.FollowUp = i-1, 30*time.Second, i > 0
			s.Requests = append(s.Requests, r)
		}
		tr.Sessions = append(tr.Sessions, s)
	}
	return tr
}

func TestChatsThatOutgrowOneCacheTogetherGetAnEngineEach(t *testing.T) {
	for _, c := range []struct {
		chats  uint64
		tokens int
		stay   bool
	}{{2, 20_000, false}, {2, 27_000, false}, {3, 18_000, false}, {2, 11_000, true}} {
		cfg := Config{Policy: "cost", Backends: 3, Profile: engine.Profile70B}
		cfg.Profile.KVTokens = 32_000
		cfg.Disturb = AddBackends(1, 3, time.Minute)
		if _, r := play(t, cfg, growingChats(c.chats, c.tokens)); r.HitRate < 0.92 || (r.Kept == 1) != c.stay {
			t.Errorf("%+v: the hit rate is %.2f, and %.2f of the follow-ups kept their engine", c, r.HitRate, r.Kept)
		}
	}
}
