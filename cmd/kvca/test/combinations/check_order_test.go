package combinations

import (
	"math"
	"slices"
	"time"
)

// checkClasses checks, for each queued request, how many requests of lower priority classes
// overtook it on the engine that finally served it. The manual allows one, not counting requests
// that have a reserve or have waited for half of --queue-wait. Each additional node may admit one
// more before it learns of the queued request.
func (h *sideHistory) checkClasses() {
	old := h.longest("queue-wait", "30s") / 2
	for _, t := range h.turns {
		if t.tenant == nil || t.waiting.length() <= onItsWay {
			continue
		}
		rivals := slices.DeleteFunc(slices.Clone(h.turns), func(other turn) bool {
			return other.class() <= t.class() || other.tenant.Reserved > 0 || !other.waiting.overlaps(t.waiting)
		})
		ahead := countTurns(rivals, func(other turn) bool {
			return other.engine == t.engine && other.waiting.length() < old-onItsWay &&
				t.waiting.widened(-onItsWay, -onItsWay).contains(other.running.from)
		})
		if len(rivals) > 0 {
			h.expectAtMost(promiseClasses, float64(ahead), float64(h.nodes), "requests of later classes that went ahead of %v", t.request)
		}
	}
}

// checkShares checks fair sharing among the tenants of one priority class that have no reserve and
// may use all engines.
func (h *sideHistory) checkShares() {
	equals := slices.DeleteFunc(slices.Clone(h.teams), func(t *team) bool { return t.workers != 0 })
	for i, a := range equals {
		h.checkStarving(a.tenantSpec, equals)
		for _, b := range equals[i+1:] {
			h.checkWeights(a.tenantSpec, b.tenantSpec)
		}
	}
}

// slotTime returns the slot-seconds that the tenant used within s, divided by its weight.
func (h *sideHistory) slotTime(tenant *tenantSpec, s span) (seconds float64) {
	for _, t := range h.turns {
		if t.tenant == tenant {
			seconds += t.running.within(s)
		}
	}
	return seconds / tenant.weight()
}

// longestAnswer returns the duration of the longest response, in seconds.
func (h *sideHistory) longestAnswer() (longest float64) {
	for _, t := range h.turns {
		longest = max(longest, t.running.length().Seconds())
	}
	return longest
}

func waits(m moment, tenant *tenantSpec) bool {
	return slices.ContainsFunc(m.waiting, ofTenant(tenant))
}

// checkWeights checks that two tenants get slot time in proportion to their weights while both have
// queued requests. It skips the time until their first responses end. A slot is granted for a whole
// response, so a tenant may be ahead by about one response at each end of the period.
func (h *sideHistory) checkWeights(a, b *tenantSpec) {
	both := longestSpan(h.stretches(func(m moment) bool { return waits(m, a) && waits(m, b) }))
	both.from += 10 * time.Second
	if both.length() < backlogTime/2 {
		return
	}
	ofA, ofB := h.slotTime(a, both), h.slotTime(b, both)
	h.expectAtMost(promiseWeights, math.Abs(ofA-ofB), 0.08*(ofA+ofB)+2*h.longestAnswer(),
		"the difference between %.1f s of %s and %.1f s of %s for each unit of weight, from %v", ofA, a.Name, ofB, b.Name, both)
}

// checkStarving limits the slot time that the other tenants got while this tenant had queued
// requests and no slot. They may catch up with the responses that this tenant was granted at once:
// as many as its share of the slots, plus three.
func (h *sideHistory) checkStarving(tenant *tenantSpec, equals []*team) {
	gaps := h.stretches(func(m moment) bool { return waits(m, tenant) && !slices.ContainsFunc(m.running, ofTenant(tenant)) })
	for _, gap := range gaps {
		var seconds, weights float64
		for _, other := range equals {
			seconds += h.slotTime(other.tenantSpec, gap) * other.weight()
			weights += other.weight()
		}
		share := float64(h.slots) * tenant.weight() / weights
		h.expectAtMost(promiseNoStarving, seconds/(weights-tenant.weight()), (share+3)*h.longestAnswer(),
			"seconds of slots that others got for each unit of weight while %s waited and had none, from %v", tenant.Name, gap)
	}
}
