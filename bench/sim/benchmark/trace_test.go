package benchmark

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/bench/sim/load"
	"kvca/bench/sim/recording"
	"kvca/cmd/kvca/test/simtest"
)

func openTrace(t *testing.T, path string) *recording.Recording {
	t.Helper()
	r, err := recording.Open(path, recording.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// The second turn is due before the first is answered, and the last request exceeds the context.
const conversationCSV = `timestamp,session_id,prompt_tokens,completion_tokens
2026-01-01T10:00:00Z,a,256,20
2026-01-01T10:00:01Z,a,384,20
2026-01-01T10:00:20Z,a,512,20
2026-01-01T10:00:21Z,b,5000,20
`

func TestTraceIsPlayedWithItsConversations(t *testing.T) {
	file := openTrace(t, simtest.WriteFile(t, "trace.csv", conversationCSV))
	for _, sessions := range []int{0, 2} {
		inWorld(t, func(t *testing.T, w *world) {
			var thirdTurns atomic.Int64
			w.Trace, w.Sessions = file, sessions
			w.setSide(0, func(ctx context.Context, c chat) (*http.Response, error) {
				if len(c.Messages) == 5 && c.Messages[3].Content == strings.Repeat(" ANS", 20) {
					thirdTurns.Add(1)
				}
				return w.fakes[0].serve(ctx, c)
			})
			r := w.run(t)
			// A conversation allows (256+384)/(256+384+512) hits, however often it is played.
			if hits := *r.Sides[0].HitRate; hits < 0.45 || hits > 0.57 || r.Sides[0].Failed > 0 || !warns(r, "too long") {
				t.Errorf("%d sessions: %s", sessions, r.Text())
			}
			if n, rounds := int(thirdTurns.Load()), len(r.RoundRatios); n < rounds || (n > rounds) != (sessions > 0) {
				t.Errorf("%d sessions: %d third turns repeated their answers", sessions, n)
			}
		})
	}
}

func TestRecordedTracesKeepTheirLengthsAndFollowUps(t *testing.T) {
	for _, name := range []string{"mooncake_500", "agents_5"} {
		r := openTrace(t, "../trace/testdata/"+name+".jsonl.gz")
		recorded := r.Sessions
		if recorded == nil {
			recorded = traceOf(r.Lines)
		}
		c := converter{fleet: fleet{contextTokens: 1 << 20, bytesPerToken: 1}, longestAnswer: 1 << 20}
		played := 0
		for _, s := range c.sessions(recorded) {
			for i := range s {
				played += promptTokens(s, i)
			}
		}
		if c.requests != recorded.Requests() || max(played-c.promptTokens, c.promptTokens-played) > played/1000 {
			t.Errorf("%s: %d requests with %d tokens, want %d with %d", name, c.requests, played, recorded.Requests(), c.promptTokens)
		}
		if c.followUps == 0 || c.followUps < c.recordedFollowUps*7/10 { // the others diverge in the middle of a prompt
			t.Errorf("%s: %d of %d follow-ups", name, c.followUps, c.recordedFollowUps)
		}
		if _, err := traceWorkload(r, 0, fleet{contextTokens: 1}, time.Minute); err == nil {
			t.Errorf("%s fits a context of one token", name)
		}
	}
}

// promptTokens returns the length of a turn's prompt, counting one byte as one token.
func promptTokens(s load.Session, i int) (tokens int) {
	for _, piece := range s[i].User {
		tokens += piece.Bytes
	}
	if earlier := s[i].Continues; earlier != load.NoTurn {
		tokens += promptTokens(s, earlier) + int(float64(s[earlier].AnswerTokens)*(1-s[i].DroppedShare)) + templateTokens
	}
	return tokens
}

// The responses' lengths identify the sessions. The prompts of b don't grow.
const namedSessionsCSV = `timestamp,session_id,prompt_tokens,completion_tokens
2026-01-01T10:00:00Z,a,256,5
2026-01-01T10:00:01Z,b,384,6
2026-01-01T10:00:02Z,c,256,7
2026-01-01T10:00:10Z,a,384,5
2026-01-01T10:00:11Z,b,384,6
`

func TestEachConversationOfATraceSendsItsOwnSessionID(t *testing.T) {
	for column, want := range map[string][]int{"session_id": {7, 5 + 5, 6 + 6}, "note": nil} {
		file := openTrace(t, simtest.WriteFile(t, "trace.csv", strings.Replace(namedSessionsCSV, "session_id", column, 1)))
		inWorld(t, func(t *testing.T, w *world) {
			var mu sync.Mutex
			tokens := make(map[string]int)
			w.Trace = file
			w.setSide(1, func(ctx context.Context, c chat) (*http.Response, error) {
				mu.Lock()
				defer mu.Unlock()
				if id := c.header.Get("X-Session-Id"); id != "" && w.playing.Load().round == 0 {
					tokens[id] += c.MaxTokens
				}
				return w.roundRobin(ctx, c)
			})
			w.run(t)
			if !slices.Equal(slices.Sorted(maps.Values(tokens)), want) {
				t.Errorf("column %s: answer tokens by session are %v, want %v", column, tokens, want)
			}
		})
	}
}
