package fleet_test

import (
	"testing"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/routertest"
	"kvca/state"
	"kvca/state/cbr"
)

func TestAnswersCorrectTheCacheSize(t *testing.T) {
	const gpu = 4000
	blocks := fleet.Capacity{Tokens: fleet.Count(gpu, fleet.FromEngine), GPUTokens: gpu}
	tiers, configured := blocks, blocks
	tiers.Kind = fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheTiers, From: fleet.FromEngine}
	configured.Tokens.From = fleet.FromConfig
	const history = -2 // all but the last question is cached
	for name, c := range map[string]struct {
		told        fleet.Capacity
		cached      int64
		least, most int
		from        fleet.Origin
	}{
		"hits reveal a tier":         {blocks, history, 3 * gpu, 20 * gpu, fleet.FromTraffic},
		"a configured size stands":   {configured, history, gpu, gpu, fleet.FromConfig},
		"the GPU's is the least":     {blocks, 16, gpu, gpu, fleet.FromEngine},
		"a tier without counts":      {tiers, -1, 4 * gpu, 4 * gpu, fleet.FromDefault},
		"misses shrink a tier":       {tiers, 16, gpu, 3 * gpu, fleet.FromTraffic},
		"constant zeros say nothing": {fleet.Capacity{}, 0, 0, 0, ""},
	} {
		peer := routertest.New(t, 1, nil)
		g := routertest.New(t, 1, func(cfg *router.Config) { cfg.OnCacheLearned = peer.SetLearnedCache })
		peer.DescribeAll(c.told)
		g.DescribeAll(c.told)
		var chats []*routertest.Chat
		for user := range 12 {
			chats = append(chats, routertest.NewChat(user, "system"))
		}
		for turn := range 4 * len(chats) {
			req := chats[turn%len(chats)].Next()
			cached := c.cached
			if cached == history {
				cached = (req.Bytes - 2000) / 4
			}
			g.Answer(req, cached)
		}
		got := g.Capacity(g.Members[0], "m").Tokens
		if got.Value < c.least || got.Value > c.most || got.From != c.from {
			t.Errorf("%s: %v, want %d to %d, %s", name, got, c.least, c.most, c.from)
		}
		if there := peer.Capacity(peer.Members[0], "m").Tokens; there != got {
			t.Errorf("%s: the peer has %v, want %v", name, there, got)
		}
		peer.SetLearnedCache(state.MaxBackends-1, 1) // for a backend that the peer lacks
	}
}

func TestLearnedCacheSizeEndsWithANewSetup(t *testing.T) {
	const gpu, learned = 4000, 40_000
	for told, want := range map[int]int{gpu: learned, 2 * gpu: 2 * gpu} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(gpu, fleet.FromEngine), GPUTokens: gpu})
		g.SetLearnedCache(g.Members[0].Number, learned)
		g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(told, fleet.FromEngine), GPUTokens: told})
		if got := g.Capacity(g.Members[0], "m").Tokens; got.Value != want {
			t.Errorf("after the engine reported %d tokens: %v, want %d", told, got, want)
		}
	}
}

func TestSlotsComeFromTheBestOrigin(t *testing.T) {
	for _, c := range []struct {
		described        fleet.Sourced[int]
		running, waiting int64
		maxActive        int
		want             fleet.Sourced[int]
	}{
		{fleet.Count(2, fleet.FromEngine), 3, 1, 8, fleet.Count(2, fleet.FromEngine)},
		{fleet.Count(1, fleet.FromDefault), 3, 1, 8, fleet.Count(3, fleet.FromTraffic)},
		{fleet.Count(1, fleet.FromDefault), 0, 0, 8, fleet.Count(8, fleet.FromMaxActive)},
		{fleet.Count(1, fleet.FromDefault), 0, 0, 0, fleet.Count(1, fleet.FromDefault)},
		{fleet.Sourced[int]{}, 9, 0, 8, fleet.Sourced[int]{}},
	} {
		g := routertest.New(t, 1, nil)
		g.SetMaxActive(c.maxActive)
		g.DescribeAll(fleet.Capacity{Slots: c.described})
		for range 6 {
			g.Members[0].ApplyScrape(routertest.QueueScrape(c.running, c.waiting))
		}
		if got := g.Capacity(g.Members[0], "m").Slots; got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestPrefillSpeedIsLearnedFromShortChats(t *testing.T) {
	for name, c := range map[string]struct {
		decode, reported time.Duration
		want             fleet.Sourced[int]
	}{
		"streamed":            {time.Minute, 0, fleet.Count(100, fleet.FromTraffic)},
		"unstreamed":          {0, 0, fleet.Count(10_000, fleet.FromDefault)},
		"the engine's timing": {time.Minute, time.Second, fleet.Count(500, fleet.FromTraffic)},
	} {
		g := routertest.New(t, 1, nil)
		ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(1, 2000)))
		g.Clock += 5 * time.Second
		ticket.Begin()
		g.Clock += c.decode
		ticket.ObservePrefill(500, c.reported)
		ticket.Close()
		if got := g.Capacity(ticket.Backend, "m").Prefill; got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestFullMirrorStaysFullAfterAFollowUp(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.DescribeAll(fleet.Capacity{Tokens: fleet.Count(8000, fleet.FromConfig)})
	for user := range 20 {
		c := routertest.NewChat(user, "system")
		g.Answer(c.Next(), -1)
		g.Answer(c.Next(), -1)
	}
	if _, full := g.Blocks.Age(g.Members[0].Number, g.Clock); !full {
		t.Errorf("a mirror of %d blocks has room after 40 prompts", g.Members[0].MirrorBlocks())
	}
}
