package router

import (
	"testing"

	"kvca/state/cbr"
)

func TestOnlyAnEvictionIsJudgedOne(t *testing.T) {
	large, drafts, checkpoints := Layout{BlockTokens: 1056}, Layout{BlockTokens: 32, Drafts: true}, Layout{BlockTokens: 544, Checkpoints: true}
	for name, c := range map[string]struct {
		layout Layout
		hit    Hit
		want   Verdict
	}{
		"a short hit":                      {Layout{}, Hit{Expected: 2000, Cached: 1056}, HitEvicted},
		"less than a large block is lost":  {large, Hit{Expected: 2000, Cached: 1056}, HitKept},
		"a whole large block is lost":      {large, Hit{Expected: 2200, Cached: 1056}, HitEvicted},
		"drafting drops a block":           {drafts, Hit{Expected: 1984, Cached: 1952}, HitKept},
		"but not two":                      {drafts, Hit{Expected: 1984, Cached: 1920}, HitEvicted},
		"a template rewrites":              {Layout{}, Hit{Expected: 4215, Cached: 1088, Rewritten: true}, HitUnclear},
		"a shared prefix has no state":     {checkpoints, Hit{Expected: 1632}, HitUnclear},
		"an edit goes back one checkpoint": {checkpoints, Hit{Expected: 9000, Own: 8000, Cached: 7616}, HitUnclear},
		"a conversation is lost":           {checkpoints, Hit{Expected: 9000, Own: 8000, Cached: 544}, HitEvicted},
		"a reported checkpoint is lost":    {checkpoints, Hit{Expected: 1632, AtCheckpoint: true}, HitEvicted},
	} {
		b := NewBackend("b", 0)
		b.Describe(Capacity{Layout: c.layout})
		if got := b.JudgeHit(c.hit); got != c.want {
			t.Errorf("%s: verdict %d, want %d", name, got, c.want)
		}
	}
}

func TestExplainedShortHitsShrinkNoTier(t *testing.T) {
	const gpu = 4000
	for name, c := range map[string]struct {
		layout       Layout
		endsToolLoop bool
		shrinks      bool
	}{
		"nothing explains them": {shrinks: true},
		"large blocks":          {layout: Layout{BlockTokens: 4096}},
		"dropped reasoning":     {endsToolLoop: true},
	} {
		g := newRig(t, 1, nil)
		g.describeAll(Capacity{Kind: Sourced[CacheKind]{CacheTiers, FromEngine}, Tokens: Count(gpu, FromEngine), GPUTokens: gpu, Layout: c.layout})
		talk := newChat(0, "system")
		for range 6 {
			req := talk.next()
			req.EndsToolLoop = c.endsToolLoop
			g.answer(req, 16)
		}
		if got := g.members[0].cacheTokens().Value; got < assumedTierFactor*gpu != c.shrinks {
			t.Errorf("%s: %d tokens of %d are left", name, got, assumedTierFactor*gpu)
		}
	}
}

// checkpointCache is a cache of checkpoints as an engine tells it.
func checkpointCache(tokens int, layout Layout) Capacity {
	layout.Checkpoints = true
	return Capacity{Kind: Sourced[CacheKind]{CacheCheckpoints, FromEngine}, Tokens: Count(tokens, FromEngine), GPUTokens: tokens, Layout: layout}
}

func TestCheckpointCacheIsSizedForItsPrompts(t *testing.T) {
	// The real vLLM held 48,000 tokens of the short prompts, and over 88,080 of the long ones.
	vllm := checkpointCache(97_814, Layout{BlockTokens: 544, PoolTokens: 108_800, CheckpointTokens: 1632})
	sglang := checkpointCache(100_000, Layout{MaxCheckpoints: 40})
	for name, c := range map[string]struct {
		told                Capacity
		prompt, least, most int
	}{
		"vLLM, short":   {vllm, 1200, 44_000, 52_000},
		"vLLM, long":    {vllm, 11_000, 88_080, 100_000},
		"SGLang, short": {sglang, 1200, 24_000, 24_000},
		"SGLang, long":  {sglang, 11_000, 100_000, 100_000},
	} {
		g := newRig(t, 1, nil)
		g.describeAll(c.told)
		g.answer(request(cbr.Bootstrap, text(1, 4*c.prompt)), -1)
		got := g.Capacity(g.members[0], "m")
		if got.Tokens.Value < c.least || got.Tokens.Value > c.most || got.GPUTokens != got.Tokens.Value {
			t.Errorf("%s: %v, %d on the GPU, want %d to %d", name, got.Tokens, got.GPUTokens, c.least, c.most)
		}
		room := g.cacheSize(g.members[0], g.models.get("m")).Bytes
		if want := g.cfg.MirrorShare * 4 * float64(got.Tokens.Value); float64(room) < 0.9*want || float64(room) > 1.1*want {
			t.Errorf("%s: sessions may take %d bytes, want about %.0f", name, room, want)
		}
	}
}

func TestEvictionsTakeCheckpointCacheBelowItsToldSize(t *testing.T) {
	const told = 100_000
	g := newRig(t, 1, nil)
	g.describeAll(checkpointCache(told, Layout{BlockTokens: 32}))
	system := text(-1, 4000)
	for user := range 20 {
		g.answer(newChat(user, system).next(), 32)
	}
	if got := g.members[0].cacheTokens().Value; got != told {
		t.Errorf("short hits of a shared prefix leave %d tokens, want %d", got, told)
	}
	talk := newChat(20, system)
	g.members[0].SetUsage(1, 4)
	g.members[0].SetBypass(4)
	for range 5 {
		g.answer(talk.next(), 992)
	}
	if got := g.members[0].cacheTokens().Value; got != told {
		t.Errorf("misses while running requests fill the cache leave %d tokens, want %d", got, told)
	}
	g.members[0].SetBypass(0)
	for range 20 {
		g.answer(talk.next(), 992)
	}
	if got := g.Capacity(g.members[0], "m"); got.GPUTokens > told*2/3 || got.Tokens.From != FromTraffic {
		t.Errorf("lost conversations leave %+v, want at most two thirds of %d", got, told)
	}
}
