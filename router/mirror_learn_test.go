package router

import (
	"testing"
	"time"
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
