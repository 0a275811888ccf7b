package finding

import (
	"fmt"

	stats "kvca/proxy/internal/backendstats"
)

const (
	// A backend behaves like a balancer if it gets at most maxBalancerHits of the hits that are expected of it,
	// while its like get minUsualHits of theirs. Two engines behind one address get a little over half.
	maxBalancerHits = 0.65
	minUsualHits    = 0.85
	// evictingUsage is the part of a cache from which running requests leave too little room for the prompts of others.
	evictingUsage = 0.7
	// minProcessSwitches is how often its metrics must have come from an older process than just before.
	minProcessSwitches = 3
)

// balancers finds backends that seem to be several engines behind one address. An engine without any hit is
// a matter for cachingOff, and one that was short of room misses for that reason.
func balancers(backends []Backend) (found []Finding) {
	hits := func(b *Backend) ratio {
		return ratio{float64(b.Minute[stats.FoundTokens]), float64(b.Minute[stats.SoughtTokens])}
	}
	all := compare(backends, hits)
	for i := range backends {
		b := &backends[i]
		own := hits(b)
		usual := all.others(b, own).share()
		var sign string
		switch {
		case b.ProcessSwitches >= minProcessSwitches:
			sign = "its metrics come from different processes in turn"
		case b.Role != "decode" && b.PeakKVUsage < evictingUsage && b.Minute[stats.ExpectedHits] >= minMisses &&
			own.part > 0 && own.share() <= maxBalancerHits && usual >= minUsualHits:
			sign = fmt.Sprintf("it had %.0f %% of the prompts cached that it had just been sent, and the other engines of its model %.0f %%", 100*own.share(), 100*usual)
		default:
			continue
		}
		found = append(found, Finding{
			Kind: BalancerBackend, Backend: b.ID,
			Problem: fmt.Sprintf("%s behaves like a balancer in front of several engines: %s.", b.ID, sign),
			Cost:    "Follow-ups that return there often reach an engine that has to compute them again.",
			Advice:  "List each engine as a backend of its own, for a Kubernetes Service with --discover k8s://SERVICE. If it is one engine, check the size of its cache.",
		})
	}
	return found
}
