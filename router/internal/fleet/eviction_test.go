package fleet_test

import (
	"testing"

	"kvca/router"
	"kvca/router/internal/fleet"
	"kvca/router/internal/routertest"
	"kvca/state/cbr"
)

func TestOnlyAnEvictionIsJudgedOne(t *testing.T) {
	large, drafts, checkpoints := router.Layout{BlockTokens: 1056}, router.Layout{BlockTokens: 32, Drafts: true}, router.Layout{BlockTokens: 544, Checkpoints: true}
	for name, c := range map[string]struct {
		layout router.Layout
		hit    router.Hit
		want   router.Verdict
	}{
		"a short hit":                      {router.Layout{}, router.Hit{Expected: 2000, Cached: 1056}, router.HitEvicted},
		"less than a large block is lost":  {large, router.Hit{Expected: 2000, Cached: 1056}, router.HitKept},
		"a whole large block is lost":      {large, router.Hit{Expected: 2200, Cached: 1056}, router.HitEvicted},
		"drafting drops a block":           {drafts, router.Hit{Expected: 1984, Cached: 1952}, router.HitKept},
		"but not two":                      {drafts, router.Hit{Expected: 1984, Cached: 1920}, router.HitEvicted},
		"a template rewrites":              {router.Layout{}, router.Hit{Expected: 4215, Cached: 1088, Rewritten: true}, router.HitUnclear},
		"a shared prefix has no state":     {checkpoints, router.Hit{Expected: 1632}, router.HitUnclear},
		"an edit goes back one checkpoint": {checkpoints, router.Hit{Expected: 9000, Own: 8000, Cached: 7616}, router.HitUnclear},
		"a conversation is lost":           {checkpoints, router.Hit{Expected: 9000, Own: 8000, Cached: 544}, router.HitEvicted},
		"a reported checkpoint is lost":    {checkpoints, router.Hit{Expected: 1632, AtCheckpoint: true}, router.HitEvicted},
	} {
		b := router.NewBackend("b", 0)
		b.Describe(router.Capacity{Layout: c.layout})
		if got := b.JudgeHit(c.hit); got != c.want {
			t.Errorf("%s: verdict %d, want %d", name, got, c.want)
		}
	}
}

func TestExplainedShortHitsShrinkNoTier(t *testing.T) {
	const gpu = 4000
	for name, c := range map[string]struct {
		layout       router.Layout
		endsToolLoop bool
		shrinks      bool
	}{
		"nothing explains them": {shrinks: true},
		"large blocks":          {layout: router.Layout{BlockTokens: 4096}},
		"dropped reasoning":     {endsToolLoop: true},
	} {
		g := routertest.New(t, 1, nil)
		g.DescribeAll(router.Capacity{Kind: router.Sourced[router.CacheKind]{Value: router.CacheTiers, From: router.FromEngine}, Tokens: router.Count(gpu, router.FromEngine), GPUTokens: gpu, Layout: c.layout})
		talk := routertest.NewChat(0, "system")
		for range 6 {
			req := talk.Next()
			req.EndsToolLoop = c.endsToolLoop
			g.Answer(req, 16)
		}
		if got := fleet.CacheTokens(g.Members[0]).Value; got < fleet.AssumedTierFactor*gpu != c.shrinks {
			t.Errorf("%s: %d tokens of %d are left", name, got, fleet.AssumedTierFactor*gpu)
		}
	}
}

// checkpointCache is a cache of checkpoints as an engine tells it.
func checkpointCache(tokens int, layout router.Layout) router.Capacity {
	layout.Checkpoints = true
	return router.Capacity{Kind: router.Sourced[router.CacheKind]{Value: router.CacheCheckpoints, From: router.FromEngine}, Tokens: router.Count(tokens, router.FromEngine), GPUTokens: tokens, Layout: layout}
}

func TestCheckpointCacheIsSizedForItsPrompts(t *testing.T) {
	// The real vLLM held 48,000 tokens of the short prompts, and over 88,080 of the long ones.
	vllm := checkpointCache(97_814, router.Layout{BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632})
	sglang := checkpointCache(100_000, router.Layout{MaxCheckpoints: 40})
	for name, c := range map[string]struct {
		told                router.Capacity
		prompt, least, most int
	}{
		"vLLM, short":   {vllm, 1200, 44_000, 52_000},
		"vLLM, long":    {vllm, 11_000, 88_080, 100_000},
		"SGLang, short": {sglang, 1200, 24_000, 24_000},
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

func TestEvictionsTakeCheckpointCacheBelowItsToldSize(t *testing.T) {
	const told = 100_000
	g := routertest.New(t, 1, nil)
	g.DescribeAll(checkpointCache(told, router.Layout{BlockTokens: 32}))
	system := routertest.Text(-1, 4000)
	for user := range 20 {
		g.Answer(routertest.NewChat(user, system).Next(), 32)
	}
	if got := fleet.CacheTokens(g.Members[0]).Value; got != told {
		t.Errorf("short hits of a shared prefix leave %d tokens, want %d", got, told)
	}
	talk := routertest.NewChat(20, system)
	g.Members[0].SetUsage(1, 4)
	g.Members[0].SetBypass(4)
	for range 5 {
		g.Answer(talk.Next(), 992)
	}
	if got := fleet.CacheTokens(g.Members[0]).Value; got != told {
		t.Errorf("misses while running requests fill the cache leave %d tokens, want %d", got, told)
	}
	g.Members[0].SetBypass(0)
	for range 20 {
		g.Answer(talk.Next(), 992)
	}
	if got := g.Capacity(g.Members[0], "m"); got.GPUTokens > told*2/3 || got.Tokens.From != router.FromTraffic {
		t.Errorf("lost conversations leave %+v, want at most two thirds of %d", got, told)
	}
}

func TestCrowdedCheckpointCacheTeachesNoSizeUnderAnyPolicy(t *testing.T) {
	const told = 1 << 20
	for _, policy := range router.PolicyNames() {
		for _, pinned := range []bool{false, true} {
			g := routertest.New(t, 1, func(c *router.Config) { c.Policy = policy })
			g.DescribeAll(checkpointCache(told, router.Layout{}))
			b, chat := g.Members[0], routertest.NewChat(1, routertest.Text(1, 20_000))
			g.Answer(chat.Next(), 16)
			b.SetUsage(0.95, 4)
			b.SetBypass(4)
			missed := chat.Next()
			if pinned {
				missed.Pin = b
			}
			g.Answer(missed, 0)
			if got := fleet.CacheTokens(b).Value; got != told {
				t.Errorf("%s, pinned %v: a miss leaves %d tokens, want %d", policy, pinned, got, told)
			}
		}
	}
}
