package router

import (
	"testing"
	"time"

	"kvca/state"
	"kvca/state/cbr"
	"kvca/state/session"
)

func (g *rig) describeAll(c Capacity) {
	for _, b := range g.members {
		b.Describe(c)
		g.SetCache(b, c.Tokens.Value, 0)
	}
}

// chat is a conversation of turns of 2 kB that names no session.
type chat struct {
	user     int
	messages []string
}

func newChat(user int, system string) *chat { return &chat{user, []string{system}} }

func (c *chat) next() *Request {
	phase := cbr.Bootstrap
	if len(c.messages) > 1 {
		phase = cbr.FollowUp
		c.messages = append(c.messages, "an answer")
	}
	c.messages = append(c.messages, text(1000*c.user+len(c.messages), 2000))
	req := request(phase, c.messages...)
	req.Conversation = session.Key(c.user + 1)
	return req
}

// answer serves a request a second later, and reports so many cached tokens.
func (g *rig) answer(req *Request, cached int64) *Backend {
	g.clock += time.Second
	ticket := g.route(req)
	ticket.Begin()
	ticket.Observe(req.Bytes/4, cached)
	ticket.Close()
	return ticket.Backend
}

func TestAnswersCorrectTheCacheSize(t *testing.T) {
	const gpu = 4000
	blocks := Capacity{Tokens: Count(gpu, FromEngine), GPUTokens: gpu}
	tiers, configured := blocks, blocks
	tiers.Kind = Sourced[CacheKind]{CacheTiers, FromEngine}
	configured.Tokens.From = FromConfig
	const history = -2 // all but the last question is cached
	for name, c := range map[string]struct {
		told        Capacity
		cached      int64
		least, most int
		from        Origin
	}{
		"hits reveal a tier":         {blocks, history, 3 * gpu, 20 * gpu, FromTraffic},
		"a configured size stands":   {configured, history, gpu, gpu, FromConfig},
		"the GPU's is the least":     {blocks, 16, gpu, gpu, FromEngine},
		"a tier without counts":      {tiers, -1, 4 * gpu, 4 * gpu, FromDefault},
		"misses shrink a tier":       {tiers, 16, gpu, 3 * gpu, FromTraffic},
		"constant zeros say nothing": {Capacity{}, 0, 0, 0, ""},
	} {
		peer := newRig(t, 1, nil)
		g := newRig(t, 1, func(cfg *Config) { cfg.OnCacheLearned = peer.SetLearnedCache })
		peer.describeAll(c.told)
		g.describeAll(c.told)
		var chats []*chat
		for user := range 12 {
			chats = append(chats, newChat(user, "system"))
		}
		for turn := range 4 * len(chats) {
			req := chats[turn%len(chats)].next()
			cached := c.cached
			if cached == history {
				cached = (req.Bytes - 2000) / 4
			}
			g.answer(req, cached)
		}
		got := g.Capacity(g.members[0], "m").Tokens
		if got.Value < c.least || got.Value > c.most || got.From != c.from {
			t.Errorf("%s: %v, want %d to %d, %s", name, got, c.least, c.most, c.from)
		}
		if there := peer.Capacity(peer.members[0], "m").Tokens; there != got {
			t.Errorf("%s: the peer has %v, want %v", name, there, got)
		}
		peer.SetLearnedCache(state.MaxSlots-1, 1) // of a backend that it lacks
	}
}

func TestLearnedCacheSizeEndsWithANewSetup(t *testing.T) {
	const gpu, learned = 4000, 40_000
	for told, want := range map[int]int{gpu: learned, 2 * gpu: 2 * gpu} {
		g := newRig(t, 1, nil)
		g.describeAll(Capacity{Tokens: Count(gpu, FromEngine), GPUTokens: gpu})
		g.SetLearnedCache(g.members[0].Slot, learned)
		g.describeAll(Capacity{Tokens: Count(told, FromEngine), GPUTokens: told})
		if got := g.Capacity(g.members[0], "m").Tokens; got.Value != want {
			t.Errorf("after the engine reported %d tokens: %v, want %d", told, got, want)
		}
	}
}

func TestRequestThatSkipsTheCacheTeachesNoSize(t *testing.T) {
	const gpu = 4000
	for _, skips := range []bool{false, true} {
		g := newRig(t, 1, nil)
		g.describeAll(Capacity{Tokens: Count(gpu, FromEngine), GPUTokens: gpu})
		var chats []*chat
		for user := range 12 { // more than the mirror holds
			chats = append(chats, newChat(user, text(user, 4000)))
			g.answer(chats[user].next(), -1)
		}
		for _, c := range chats {
			followUp := c.next()
			followUp.SkipsCache = skips
			g.answer(followUp, (followUp.Bytes-2000)/4)
		}
		if got := g.Capacity(g.members[0], "m").Tokens; (got.Value == gpu) != skips {
			t.Errorf("after unexpected hits of requests that skip the cache (%t): %v", skips, got)
		}
	}
}

func TestSlotsComeFromTheBestOrigin(t *testing.T) {
	for _, c := range []struct {
		described        Sourced[int]
		running, waiting int64
		maxActive        int
		want             Sourced[int]
	}{
		{Count(2, FromEngine), 3, 1, 8, Count(2, FromEngine)},
		{Count(1, FromDefault), 3, 1, 8, Count(3, FromTraffic)},
		{Count(1, FromDefault), 0, 0, 8, Count(8, FromMaxActive)},
		{Count(1, FromDefault), 0, 0, 0, Count(1, FromDefault)},
		{Sourced[int]{}, 9, 0, 8, Sourced[int]{}},
	} {
		g := newRig(t, 1, nil)
		g.SetMaxActive(c.maxActive)
		g.describeAll(Capacity{Slots: c.described})
		for range slotReadings {
			g.members[0].SetQueue(c.running, c.waiting)
		}
		if got := g.Capacity(g.members[0], "m").Slots; got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestPrefillSpeedIsLearnedFromShortChats(t *testing.T) {
	for name, c := range map[string]struct {
		decode, reported time.Duration
		want             Sourced[int]
	}{
		"streamed":            {time.Minute, 0, Count(100, FromTraffic)},
		"unstreamed":          {0, 0, Count(10_000, FromDefault)},
		"the engine's timing": {time.Minute, time.Second, Count(500, FromTraffic)},
	} {
		g := newRig(t, 1, nil)
		ticket := g.route(request(cbr.Bootstrap, text(1, 2000)))
		g.clock += 5 * time.Second
		ticket.Begin()
		g.clock += c.decode
		ticket.ObservePrefill(500, c.reported)
		ticket.Close()
		if got := g.Capacity(ticket.Backend, "m").Prefill; got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestNewPrefixAvoidsACacheThatRunningRequestsHold(t *testing.T) {
	g := newRig(t, 2, nil)
	g.describeAll(Capacity{Tokens: Count(1<<20, FromEngine)})
	g.members[0].SetUsage(0.4, 1)
	g.members[0].SetBypass(1)
	g.members[1].SetBypass(2)
	if at := g.serve(request(cbr.Bootstrap, text(1, 24_000))); at != "b" {
		t.Errorf("it went to %s", at)
	}
}

func TestFullMirrorStaysFullAfterAFollowUp(t *testing.T) {
	g := newRig(t, 1, nil)
	g.describeAll(Capacity{Tokens: Count(8000, FromConfig)})
	for user := range 20 {
		c := newChat(user, "system")
		g.answer(c.next(), -1)
		g.answer(c.next(), -1)
	}
	if _, full := g.blocks.Age(g.members[0].Slot, g.clock); !full {
		t.Errorf("a mirror of %d blocks has room after 40 prompts", g.members[0].mirror.Load())
	}
}
