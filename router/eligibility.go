package router

import (
	"cmp"
	"math"

	"kvca/state"
)

// Eligibility says whether a backend can take a request. A lower value is better, and a request goes
// only to the backends with the best value among its candidates. Routing, the queue, retries and
// fallback models all go by it.
type Eligibility uint8

// The values between Eligible and Ineligible are the last resorts.
const (
	// Eligible backends are in service.
	Eligible Eligibility = iota
	// LastResortFailing backends pass their health checks, but their breaker is open.
	LastResortFailing
	// LastResortDown backends are unhealthy or not checked yet, and may have recovered.
	LastResortDown
	// LastResortHolding backends accept a request and leave it unanswered: see SetHoldsRequests.
	LastResortHolding
	// Ineligible backends do not get the request.
	Ineligible
)

// SetHoldsRequests says whether the engine would keep a request waiting, because it is asleep, paused
// or stalled. It counts only while the backend is Unhealthy.
func (b *Backend) SetHoldsRequests(on bool) { b.holdsRequests.Store(on) }

// SetNoProgress says whether requests have waited at the engine for a while without any output. It may
// hang, or be at a long step. It stays eligible, but what it has beyond its own slots takes no room from
// other backends.
func (b *Backend) SetNoProgress(on bool) { b.noProgress.Store(on) }

// NoProgress returns what SetNoProgress has set.
func (b *Backend) NoProgress() bool { return b.noProgress.Load() }

// Eligibility is that for a request which has no pin and has not been sent anywhere.
func (b *Backend) Eligibility() Eligibility {
	switch standing := b.Standing(); {
	case standing == Available:
		return Eligible
	case standing == Broken:
		return LastResortFailing
	case standing == Draining:
		return Ineligible
	case b.holdsRequests.Load():
		return LastResortHolding
	}
	return LastResortDown
}

// Eligibility says whether b can take the request. A pinned backend is a last resort even while it
// drains, because no other one can answer.
func (q *Request) Eligibility(b *Backend) Eligibility {
	e := b.Eligibility()
	if b == q.Pin {
		e = min(e, LastResortHolding)
	}
	if e >= cmp.Or(q.Rejects, Ineligible) || q.passesOver(b) {
		return Ineligible
	}
	return e
}

// BestEligibility is the best eligibility among members, Ineligible for none.
func (q *Request) BestEligibility(members []*Backend) Eligibility {
	best := Ineligible
	for _, b := range members {
		best = min(best, q.Eligibility(b))
		if best == Eligible {
			break
		}
	}
	return best
}

// Room is RoomFor a request which has no pin and has not been sent anywhere.
func (r *Router) Room(members []*Backend, most int) int {
	return r.RoomFor(&Request{}, members, most)
}

// RoomFor is how many more requests like req the best of members take together, until they have most
// for each unit of their speed. Last resorts have that limit too. All requests on a backend count,
// whatever their model: those of this node, of its peers, and those that bypass the gateway. It is
// math.MaxInt if all members are Ineligible, since there is nothing to wait for.
func (r *Router) RoomFor(req *Request, members []*Backend, most int) int {
	best := req.BestEligibility(members)
	if best == Ineligible {
		return math.MaxInt
	}
	return r.countSlots(req, members, best, most).free()
}

// Slots returns how many requests the members that Room counts take together, and their Room. Both are 0 if
// all members are Ineligible.
func (r *Router) Slots(members []*Backend, most int) (slots, free int) {
	var req Request
	best := req.BestEligibility(members)
	if best == Ineligible {
		return 0, 0
	}
	count := r.countSlots(&req, members, best, most)
	return int(math.Ceil(count.limit)), count.free()
}

// countSlots sums up the members that have an eligibility for req.
func (r *Router) countSlots(req *Request, members []*Backend, best Eligibility, most int) slotCount {
	var answering, prefill slotCount
	for _, b := range members {
		switch role, _ := b.Role(); {
		case req.Eligibility(b) != best:
		case role == RolePrefill:
			prefill.add(r, b, most)
		default:
			answering.add(r, b, most)
		}
	}
	// Prefill engines add no room for answers, unless no other is left.
	return cmp.Or(answering, prefill)
}

// slotCount sums up the limits and the requests of backends.
type slotCount struct {
	limit  float64
	active int64
}

func (c *slotCount) add(r *Router, b *Backend, most int) {
	limit := float64(most) / b.slowness()
	active := r.mostActive(b) + b.Bypass()
	if b.NoProgress() && float64(active) > limit {
		limit = float64(active)
	}
	c.limit += limit
	c.active += active
}

// mostActive is Active by the highest figure that the Loads have.
func (r *Router) mostActive(b *Backend) int64 {
	if loads, ok := r.loads.(interface{ MostActive(state.Slot) int64 }); ok {
		return loads.MostActive(b.Slot)
	}
	return r.Active(b)
}

// free counts a part of a slot as a whole one.
func (c slotCount) free() int { return int(math.Ceil(c.limit - float64(c.active))) }

// findEligible lists the eligible backends, or else the best of the last resorts.
func (q *selection) findEligible(members []*Backend) {
	for _, b := range members {
		switch {
		case b.Standing() != Available || q.req.passesOver(b): // as Request.Eligibility, but inlined
		case b.answersAlone() || q.req.prefillLeg || b == q.req.Pin:
			q.addEligible(b)
		default:
			q.pairable = append(q.pairable, b)
		}
	}
	q.addPairable()
	q.lastResort = false
	for level := LastResortFailing; level < Ineligible && len(q.eligible) == 0; level++ {
		q.addUnpaired(members, level)
		q.lastResort = len(q.eligible) > 0
	}
}
