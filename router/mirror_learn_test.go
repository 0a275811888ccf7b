package router

import (
	"testing"
	"time"

	"kvca/state/cbr"
)

func TestPeersCorrectionCountsAsOwnStep(t *testing.T) {
	const learned = 100_000
	g := newRig(t, 1, nil)
	b, miss := g.members[0], evidence{prompt: 1000, believed: 1000, verdict: HitEvicted}
	g.SetLearnedCache(b.Slot, learned)
	for _, step := range []struct {
		after time.Duration
		want  int
	}{{learnEvery / 2, learned}, {learnEvery / 2, learned - learned/shrinkBy}} {
		g.clock += step.after
		g.learnSize(b, miss)
		if got := b.cacheTokens().Value; got != step.want {
			t.Errorf("at %v a miss leaves %d tokens, want %d", g.clock, got, step.want)
		}
	}
}

func TestHitsAtTheEdgeOfACacheAddUpToNoTier(t *testing.T) {
	const gpu = 100_000
	g := newRig(t, 1, nil)
	g.describeAll(Capacity{Tokens: Count(gpu, FromEngine), GPUTokens: gpu})
	b := g.members[0]
	g.serve(request(cbr.Bootstrap, text(1, 8*gpu)))
	for i := range 200 {
		e := evidence{prompt: 2000, forgotten: 1900}
		if i%8 == 0 {
			e.cached = 1900
			e.unexpected = 1900
		}
		g.learnSize(b, e)
		if b.hasTiers() {
			t.Fatalf("a tier after %d forgotten prompts, of which every eighth was cached", i+1)
		}
	}
}

func TestCoarseHitsShowTheBlockSize(t *testing.T) {
	const block = 1056
	g := newRig(t, 1, nil)
	for user := range 10 {
		c := newChat(user, text(user, 5000))
		last := int64(0)
		for range 6 {
			req := c.next()
			g.answer(req, last/block*block)
			last = req.Bytes / 4
		}
	}
	if size := g.members[0].cacheTokens(); size.Value != 0 {
		t.Errorf("an engine that evicts nothing is taken to hold %v", size)
	}
}
