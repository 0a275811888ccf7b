package router

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/state"
)

// Under SetMaxActive each backend has a number of slots, and a request with Request.NeedsSlot is booked only on a free
// one. The wait for a slot is the caller's: see package kvca/internal/admission.

// FullError is the error of Route for a request that has to wait for a slot. Nothing is booked.
type FullError struct {
	// Backend is full, but has so much of the prompt that its next slot is worth the wait. It is nil for a
	// request that waits for any backend.
	Backend *Backend
	// Saves is the time that the request would lose elsewhere.
	Saves time.Duration
}

func (e *FullError) Error() string {
	if e.Backend != nil {
		return "backend " + e.Backend.ID + " has the prompt, but no free slot"
	}
	return "no backend has a free slot"
}

// slotLimit returns how many requests b may have at once, if a backend of speed 1 may have most. A number that was
// only learned or assumed limits nothing.
func (b *Backend) slotLimit(most int) int {
	told := b.described().Slots
	limit := int(min(math.Ceil(float64(most)*b.Speed()), maxRunning))
	switch told.From {
	case FromConfig:
		return min(told.Value, maxRunning)
	case FromEngine:
		return min(told.Value, limit)
	}
	return limit
}

// freeSlots returns how many of b's slots no request has: of this node, of its peers, or past the gateway.
func (r *Router) freeSlots(b *Backend, most int) int {
	return max(b.slotLimit(most)-int(r.mostActive(b)+b.Bypass()), 0)
}

// mostActive is Active by the highest figure that the Loads have.
func (r *Router) mostActive(b *Backend) int64 {
	if loads, ok := r.loads.(interface{ MostActive(state.Slot) int64 }); ok {
		return loads.MostActive(b.Slot)
	}
	return r.Active(b)
}

// Choices returns those of members among which Route would choose for req, in a new slice.
func (r *Router) Choices(req *Request, members []*Backend) []*Backend {
	q := r.selections.Get().(*selection)
	defer q.release()
	q.router, q.req = r, req
	q.listEligible(members)
	return slices.Clone(q.eligible)
}

// Room is RoomFor a request which has no pin and has not been sent anywhere.
func (r *Router) Room(members []*Backend, most int) int {
	return r.RoomFor(&Request{}, members, most)
}

// RoomFor is how many free slots the best of members have for requests like req, if a backend of speed 1 has most slots.
// Last resorts have that limit too. All requests on a backend count, whatever their model, but its excess takes no slot
// of another. It is math.MaxInt if all members are Ineligible, since there is nothing to wait for.
func (r *Router) RoomFor(req *Request, members []*Backend, most int) int {
	return r.countSlots(req, members, most).room()
}

// Slots returns how many slots the members that Room counts have together, and their Room. Both are 0 if all members are
// Ineligible. With AutoMaxActive both count room.Units.
func (r *Router) Slots(members []*Backend, most int) (slots, free int) {
	count := r.countSlots(&Request{}, members, most)
	return count.slots, count.free
}

// slotCount sums up the slots of some backends.
type slotCount struct{ backends, slots, free int }

func (c slotCount) room() int {
	if c.backends == 0 {
		return math.MaxInt
	}
	return c.free
}

// countSlots sums up the members that have the best eligibility for req.
func (r *Router) countSlots(req *Request, members []*Backend, most int) slotCount {
	best := req.BestEligibility(members)
	var answering, prefill slotCount
	for _, b := range members {
		if best == Ineligible || req.Eligibility(b) != best {
			continue
		}
		count := &answering
		if isPrefillEngine(b) {
			count = &prefill
		}
		slots, free := r.slotsAndFree(b, most)
		count.backends++
		count.slots += slots
		count.free += free
	}
	// Prefill engines add no room for answers, unless no other is left.
	return cmp.Or(answering, prefill)
}

func (r *Router) slotsAndFree(b *Backend, most int) (slots, free int) {
	if most == AutoMaxActive {
		e := r.readRoom(b)
		return room.Units, room.Units - e.Used()
	}
	return b.slotLimit(most), r.freeSlots(b, most)
}

// MaxWaitRounds bounds the wait for a cached prompt while Request.OthersWait holds, as a multiple of FullError.Saves.
const MaxWaitRounds = admission.HomeWaitFactor

// AddWaiters changes how many requests wait for a slot of just this backend, for callers with a queue of their own.
func (b *Backend) AddWaiters(n int) { b.capacity.waiters.Add(int64(n)) }
