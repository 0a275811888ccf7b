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
		backends[0].Minute[stats.FoundTokens] = 50_000
		if found := cachingOff(backends); len(found) != c.want {
			t.Errorf("%s: found %v, want %d findings", name, found, c.want)
		}
	}
}

func TestOnlyAnotherEnginesExpectedHitsShowThatCachingIsOff(t *testing.T) {
	for name, c := range map[string]struct {
		witness stats.Tally
		want    int
	}{
		"it has had only first turns": {stats.Tally{stats.CachedTokens: 600}, 0},
		"its follow-up has missed":    {stats.Tally{stats.CachedTokens: 600, stats.ExpectedTokens: 1000, stats.FoundTokens: 10}, 0},
		"its follow-up has hit":       {stats.Tally{stats.CachedTokens: 900, stats.ExpectedTokens: 1000, stats.FoundTokens: 900}, 1},
	} {
		backends := []Backend{{Status: new(backend.Status)}, {Status: new(backend.Status)}}
		backends[0].Minute = c.witness
		backends[1].Minute = stats.Tally{stats.ExpectedHits: 2 * minMisses, stats.ExpectedTokens: 50_000}
		if found := cachingOff(backends); len(found) != c.want {
			t.Errorf("%s: found %v, want %d findings", name, found, c.want)
		}
	}
}
