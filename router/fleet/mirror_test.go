package fleet_test

import (
	"slices"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/routertest"
	"kvca/state/cbr"
)

func TestCoarseHitsShowTheBlockSize(t *testing.T) {
	const block = 1056
	g := routertest.New(t, 1, nil)
	for user := range 10 {
		c := routertest.NewChat(user, routertest.Text(user, 5000))
		last := int64(0)
		for range 6 {
			req := c.Next()
			g.Answer(req, last/block*block)
			last = req.Bytes / 4
		}
	}
	if size := g.Members[0].CacheTokens(); size.Value != 0 {
		t.Errorf("an engine that evicts nothing is taken to hold %v", size)
	}
}

func TestMirrorFollowsTheCacheSizeAndBytesPerToken(t *testing.T) {
	g := routertest.New(t, 1, nil)
	g.SetCache(g.Members[0], 1280, 16) // 1280 * 0.95 * 4 / 512 = 9 blocks
	for i := range 20 {
		g.Serve(routertest.Request(cbr.Bootstrap, routertest.Text(i, 2100)))
	}
	if n := g.Blocks.Held(g.Members[0].Number); n != 9 {
		t.Errorf("%d locations in a mirror of 9", n)
	}
	ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, routertest.Text(99, 2100)))
	ticket.Begin()
	ticket.Observe(1050, 0) // two bytes a token: half as many blocks
	ticket.Close()
	if n := g.Blocks.Held(g.Members[0].Number); n != 4 {
		t.Errorf("%d locations after the ratio halved, want 4", n)
	}
}

// The engine does not report its cache size, so the router learns it from the cached token counts.
func TestTheMirrorLearnsTheSizeOfACache(t *testing.T) {
	longtest.SkipIfRaced(t)
	const cacheBlocks = 400
	g := routertest.New(t, 1, nil)
	number := g.Members[0].Number
	engine := newLRU(cacheBlocks)
	prompts := make([]*query.Request, 80)
	for i := range prompts {
		prompts[i] = routertest.Request(cbr.Bootstrap, routertest.Text(i, 512*10))
	}
	for range 12_000 {
		// Some prompts are asked for more often than others.
		req := prompts[int(g.Random.ExpFloat64()*25)%len(prompts)]
		ticket := g.MustRoute(req)
		ticket.Begin()
		ticket.Observe(int64(req.Bytes/4), int64(engine.touch(req.Chain)*512/4))
		ticket.Close()
		g.Clock += time.Second
	}
	if held := g.Blocks.Held(number); held < cacheBlocks*3/4 || held > cacheBlocks*4/3 {
		t.Errorf("%d locations are believed in, of a cache of %d blocks", held, cacheBlocks)
	}
}

// Prompts with different bytes per token must not distort the learned size. A mirror that false
// counts from an engine have shrunk must grow again.
func TestLearnedMirrorSurvivesMixedTextsAndFalseCounts(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	g := routertest.New(t, 1, nil)
	number := g.Members[0].Number
	prompts := make([]*query.Request, 50)
	for i := range prompts {
		prompts[i] = routertest.Request(cbr.Bootstrap, routertest.Text(i, 512*20))
	}
	ask := func(i int, cached func(all int64) int64) {
		req := prompts[i%len(prompts)]
		tokens := req.Bytes * 10 / int64(25+20*(i%2)) // 2.5 or 4.5 bytes a token
		ticket := g.MustRoute(req)
		ticket.Begin()
		ticket.Observe(tokens, cached(tokens))
		ticket.Close()
		g.Clock += time.Second
	}
	all := func(n int64) int64 { return n }
	for i := range 5000 {
		ask(i, all)
	}
	if held := g.Blocks.Held(number); held < 50*20 {
		t.Errorf("%d of %d blocks are believed in of an endless cache", held, 50*20)
	}
	for i := range 2000 {
		ask(i%2, func(int64) int64 { return 0 })
	}
	small := g.Blocks.Held(number)
	for i := range 20_000 {
		ask(i, all)
	}
	if held := g.Blocks.Held(number); held < 50*20 {
		t.Errorf("%d of %d blocks are believed in long after an engine that said nothing was cached; %d then", held, 50*20, small)
	}
}

// lru models an engine's cache of whole prompts, and evicts the least recently used one first.
type lru struct {
	blocks int
	order  [][]uint64
}

func newLRU(blocks int) *lru { return &lru{blocks: blocks} }

// touch returns how many blocks of a prompt were cached, and then caches the prompt.
func (c *lru) touch(prompt []uint64) (hits int) {
	i := slices.IndexFunc(c.order, func(p []uint64) bool { return p[0] == prompt[0] })
	if i >= 0 {
		hits = len(prompt)
		c.order = slices.Delete(c.order, i, i+1)
	}
	c.order = append(c.order, prompt)
	for len(c.order)*len(prompt) > c.blocks {
		c.order = c.order[1:]
	}
	return hits
}

func TestOneFlushDoesNotIndicateASmallCache(t *testing.T) {
	const learned, rounds = 10_000_000, 6
	for name, c := range map[string]struct {
		misses  func(round int) bool
		isSmall bool
	}{
		"one flush": {func(round int) bool { return round == 4 }, false},
		"thrashing": {func(round int) bool { return round >= 3 }, true},
	} {
		g := routertest.New(t, 1, nil)
		g.SetLearnedCache(g.Members[0].Number, learned)
		var chats []*routertest.Chat
		for user := range 30 {
			chats = append(chats, routertest.NewChat(user, routertest.Text(user, 20_000)))
		}
		lastTokens := make([]int64, len(chats))
		recomputed := 0.0
		for round := range rounds {
			for i, chat := range chats {
				req := chat.Next()
				if c.misses(round) {
					lastTokens[i] = 0
				}
				g.Answer(req, lastTokens[i])
				lastTokens[i] = req.Bytes / 4
				recomputed = max(recomputed, g.Fleet.Model("m").Overload(1, g.Clock).Recomputed)
			}
		}
		size := g.Members[0].CacheTokens().Value
		if size < learned*9/10 != c.isSmall || recomputed > 0.1 != c.isSmall {
			t.Errorf("%s: the cache is taken to hold %d tokens, and %.2f of the prompts to be computed again", name, size, recomputed)
		}
	}
}

// checkpointCache returns the capacity that an engine with state checkpoints reports.
func checkpointCache(tokens int, layout fleet.Layout) fleet.Capacity {
	layout.Checkpoints = true
	return fleet.Capacity{Kind: fleet.Sourced[fleet.CacheKind]{Value: fleet.CacheCheckpoints, From: fleet.FromEngine}, Tokens: fleet.Count(tokens, fleet.FromEngine), GPUTokens: tokens, Layout: layout}
}

func TestCheckpointCacheIsSizedForItsPrompts(t *testing.T) {
	// The real vLLM held 48,000 tokens of the short prompts, and over 88,080 of the long ones.
	vllm := checkpointCache(97_814, fleet.Layout{BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632})
	sglang := checkpointCache(100_000, fleet.Layout{MaxCheckpoints: 40})
	for name, c := range map[string]struct {
		told                fleet.Capacity
		prompt, least, most int
	}{
		"vLLM, short":   {vllm, 1200, 44_000, 52_000},
		"vLLM, long":    {vllm, 11_000, 88_080, 100_000},
		"SGLang, short": {sglang, 1200, 48_000, 48_000},
		"SGLang, long":  {sglang, 11_000, 100_000, 100_000},
	} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(c.told)
		g.Answer(routertest.Request(cbr.Bootstrap, routertest.Text(1, 4*c.prompt)), -1)
		got := g.Capacity(g.Members[0], "m")
		if got.Tokens.Value < c.least || got.Tokens.Value > c.most || got.GPUTokens != got.Tokens.Value {
			t.Errorf("%s: %v, %d on the GPU, want %d to %d", name, got.Tokens, got.GPUTokens, c.least, c.most)
		}
		room := g.Fleet.Mirrors.CacheSize(g.Members[0], g.Fleet.Model("m")).Bytes
		if want := g.Config.MirrorShare * 4 * float64(got.Tokens.Value); float64(room) < 0.9*want || float64(room) > 1.1*want {
			t.Errorf("%s: sessions may take %d bytes, want about %.0f", name, room, want)
		}
	}
}
