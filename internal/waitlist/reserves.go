package waitlist

import (
	"math"
	"slices"
)

// Reserves are the parts of one model's slots that are kept for tenants.
type Reserves struct {
	// Slots is how many the model has, and Free how many of them no request holds or is about to take.
	Slots, Free int
	// Percent is each tenant's part.
	Percent map[string]float64
}

// Of returns the number of slots that are kept for a tenant, rounded up.
func (r Reserves) Of(tenant string) int {
	const rounding = 1e-9 // 8.8 % of 375 is 33, and a little more in floating point
	return int(math.Ceil(r.Percent[tenant]*float64(r.Slots)/100 - rounding))
}

// unused returns how many reserved slots their tenants do not hold. One slot is never reserved, or
// rounding would lock all other tenants out of a small fleet.
func (r Reserves) unused(held func(tenant string) int) int {
	reserved, used := 0, 0
	for tenant := range r.Percent {
		reserved += r.Of(tenant)
		used += min(held(tenant), r.Of(tenant))
	}
	return max(min(reserved, r.Slots-1)-used, 0)
}

// reserveFilter returns whether a waiter may take a free slot: one of its tenant's reserve, or one that is
// in no reserve.
func (g *group) reserveFilter(all []Reserves) (mayTake func(*Entry) bool) {
	var tight []Reserves // those that leave no free slot to others
	for _, r := range all {
		if r.Free <= r.unused(func(tenant string) int { return g.holdings[tenant].slots }) {
			tight = append(tight, r)
		}
	}
	return func(e *Entry) bool {
		return !slices.ContainsFunc(tight, func(r Reserves) bool { return e.flow.held >= r.Of(e.Tenant) })
	}
}

// IsOwedSlot reports whether a waiter lacks a slot of its tenant's reserve because others hold more than the
// reserves leave them. That happens when slots shrink under running requests. Such a waiter needs no room.
// Any of the unbooked requests may be its tenant's, since a peer's count of slots lags behind its admissions.
func (l *List) IsOwedSlot(e *Entry, all []Reserves, unbooked int) bool {
	held := func(tenant string) int { return l.Held(l.pools[e.Pool].group.name, tenant) }
	return e.Timed && slices.ContainsFunc(all, func(r Reserves) bool {
		return r.Free <= 0 && r.unused(held) > unbooked && held(e.Tenant)+unbooked < r.Of(e.Tenant)
	})
}
