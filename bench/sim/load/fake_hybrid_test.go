package load

import (
	"testing"

	"kvca/bench/sim/engine"
)

func TestHitOfAHybridEndsAtACheckpoint(t *testing.T) {
	for name, c := range map[string]struct {
		attention  engine.Attention
		isFollowUp bool
		want       int
	}{
		"full attention":                  {engine.FullAttention, true, 900},
		"linear attention, the answer":    {engine.LinearAttention, true, 1024},
		"linear attention, a shared text": {engine.LinearAttention, false, 512},
		"sliding windows":                 {engine.SlidingWindow, true, 896},
	} {
		cache := newHybridCache(c.attention)
		if got := cache.hit(1200, 900, c.isFollowUp); got != c.want {
			t.Errorf("%s: %d tokens are cached, want %d", name, got, c.want)
		}
	}
}
