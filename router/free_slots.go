package router

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/internal/room"
	"kvca/state"
)

// Under SetMaxActive each backend has a number of slots, and a request with Request.NeedsSlot is booked only on a free
// one. The wait for a slot is the caller's: see package kvca/proxy/internal/turn.

// FullError is the error of Route for a request that has to wait for a slot. Nothing is booked.
type FullError struct {
	// Backend is full, but has so much of the prompt that its next slot is worth the wait. It is nil for a
	// request that waits for any backend.
	Backend *Backend
	// Saves is the time that the request would lose elsewhere. It should wait for that long, and for further such rounds
	// while Request.OthersWait holds, up to MaxWaitRounds in all.
	Saves time.Duration
}

// MaxWaitRounds bounds the wait for a cached prompt while other requests use the free slots, as a multiple of what the
// cache saves. In a full fleet a prompt that is computed twice delays all that wait, this request's next turn too. In the
// simulator, tenants' conversations take 40 to 90 % longer at 1, and more than 50 gains nothing.
const MaxWaitRounds = 50

func (e *FullError) Error() string {
	if e.Backend != nil {
		return "backend " + e.Backend.ID + " has the prompt, but no free slot"
	}
	return "no backend has a free slot"
}

// AddWaiters changes how many requests of this node wait for a slot of just this backend.
func (b *Backend) AddWaiters(n int) { b.capacity.waiters.Add(int64(n)) }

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

func (r *Router) countSlots(req *Request, members []*Backend, most int) slotCount {
	return sumSlots(req, members, func(b *Backend) (slots, free int) {
		if most == AutoMaxActive {
			e := r.readRoom(b)
			return room.Units, room.Units - e.Used()
		}
		return b.slotLimit(most), r.freeSlots(b, most)
	})
}

// sumSlots sums up the members that have the best eligibility for req.
func sumSlots(req *Request, members []*Backend, slotsOf func(*Backend) (slots, free int)) slotCount {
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
		slots, free := slotsOf(b)
		count.backends++
		count.slots += slots
		count.free += free
	}
	// Prefill engines add no room for answers, unless no other is left.
	return cmp.Or(answering, prefill)
}

// readLimits completes the states by the slots that the request is bound by, and counts the backends with a free one.
func (q *selection) readLimits() {
	q.withFreeSlot = len(q.states)
	most := int(q.router.maxActive.Load())
	if most == 0 || !q.req.NeedsSlot || q.req.prefillLeg {
		return
	}
	if most == AutoMaxActive {
		q.readRoomLimits()
		return
	}
	for i, b := range q.eligible {
		f := &q.states[i]
		f.limit = int32(b.slotLimit(most))
		f.slots = cmp.Or(f.slots, f.limit)
		f.full = q.router.freeSlots(b, most) == 0
		if f.full {
			q.withFreeSlot--
		}
	}
}

// hasFullAndFree reports whether some of the eligible are full, and some are not.
func (q *selection) hasFullAndFree() bool {
	return q.withFreeSlot > 0 && q.withFreeSlot < len(q.states)
}

// offerFreeSlots adds the backends with a free slot to an order that has none of them. Their load then decides.
func (q *selection) offerFreeSlots() {
	if !q.hasFullAndFree() {
		return
	}
	for k := range q.order.Candidates {
		if !q.states[q.order.Candidates[k].Ref].full {
			return
		}
	}
	for i := range q.states {
		if !q.states[i].full {
			q.addCandidate(i, 0)
		}
	}
}

// limitOrder lets the order book only a free slot. If all candidates seem full they stay, since their owners know better.
func (q *selection) limitOrder() {
	if q.states[0].limit == 0 {
		return
	}
	kept := 0
	for k, c := range q.order.Candidates {
		f := &q.states[c.Ref]
		if f.full && q.withFreeSlot > 0 {
			continue
		}
		c.MaxActive = f.limit
		q.order.Candidates[kept] = c
		if q.splits != nil {
			q.splits[kept] = q.splits[k]
		}
		kept++
	}
	q.order.Candidates = q.order.Candidates[:kept]
}

// awaitedSlot returns the wait for the policy's choice, if that backend is full and its cache is worth the wait. Call it
// before limitOrder.
func (q *selection) awaitedSlot(m *model) *FullError {
	if !q.req.MayWait || !q.hasFullAndFree() || !m.currentPolicy().usesPrompt() {
		return nil
	}
	chosen := q.policysChoice()
	if !q.states[chosen].full {
		return nil
	}
	soonest := math.Inf(1)
	for i := range q.states {
		if !q.states[i].full {
			soonest = min(soonest, q.startSeconds(i, m))
		}
	}
	saved := soonest - q.startSeconds(chosen, m)
	longest := saved
	if q.req.OthersWait {
		longest *= MaxWaitRounds
	}
	b := q.eligible[chosen]
	ahead := max(q.router.mostActive(b)+b.Bypass()-int64(q.states[chosen].limit), 0) + 1 + b.capacity.waiters.Load()
	if float64(ahead)*b.queue.secondsPerSlot.Or(1/float64(q.states[chosen].limit)) >= longest {
		return nil
	}
	return &FullError{Backend: b, Saves: time.Duration(saved * float64(time.Second))}
}

// policysChoice returns the eligible backend that the order would book, whatever its limit.
func (q *selection) policysChoice() int {
	return int(q.order.Candidates[q.router.loads.Peek(&q.order).Index].Ref)
}

// startSeconds is how long the eligible backend i would take to load the model and to compute the prompt.
func (q *selection) startSeconds(i int, m *model) float64 {
	seconds := float64(q.novel(q.held[i])) * q.states[i].slowness / m.prefillSpeed().Value
	if q.priced() && len(q.input.Loads) > 0 {
		seconds += q.input.Loads[i].Seconds
	}
	return seconds
}
