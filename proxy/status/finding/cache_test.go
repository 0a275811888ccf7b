package finding

import (
	"testing"

	"kvca/proxy/backend"
	stats "kvca/proxy/status/backendstats"
)

func TestBusyCacheWithCheckpointsIsNotBlamedForHavingNoHit(t *testing.T) {
	for name, c := range map[string]struct {
		hasCheckpoints bool
		usage          float64
		want           int
	}{
		"a busy hybrid":       {true, 0.95, 0},
		"an idle hybrid":      {true, 0.2, 1},
		"busy full attention": {false, 0.95, 1},
	} {
		backends := make([]Backend, 2)
		for i := range backends {
			b := &backends[i]
			b.Status = new(backend.Status)
			b.Capacity.Layout.Checkpoints = c.hasCheckpoints
			b.PeakKVUsage = c.usage
			b.Minute[stats.ExpectedHits] = 2 * minMisses
			b.Minute[stats.ExpectedTokens] = 50_000
		}
		backends[0].Minute[stats.CachedTokens] = 50_000
		if found := cachingOff(backends); len(found) != c.want {
			t.Errorf("%s: found %v, want %d findings", name, found, c.want)
		}
	}
}
