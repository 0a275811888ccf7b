package router

import (
	"math"
	"slices"

	"kvca/internal/admission"
	"kvca/internal/room"
)

// AppendEngines appends a reading of each of members that a request could use, for a scheduler. pin is as in Request. Call it only
// under a limit of SetMaxActive.
func (r *Router) AppendEngines(to []admission.Engine, members []*Backend, pin *Backend) []admission.Engine {
	if engines := r.appendEnginesFor(to, &Request{Pin: pin, MaySplit: true}, members); len(engines) > len(to) {
		return engines
	}
	return r.appendEnginesFor(to, &Request{Pin: pin}, members) // the pool of a retry lacks the partners of its engines
}

// RoomForNeed is RoomFor under AutoMaxActive: how many requests with that need the best of members have room for.
func (r *Router) RoomForNeed(req *Request, members []*Backend, n room.Need) int {
	engines := r.appendEnginesFor(nil, req, members)
	if len(engines) == 0 {
		return math.MaxInt
	}
	return admission.CountRoom(n, engines)
}

func (r *Router) appendEnginesFor(to []admission.Engine, req *Request, members []*Backend) []admission.Engine {
	r.EndDuePrefills()
	q := r.selections.Get().(*selection)
	defer q.release()
	q.router, q.req = r, req
	q.listEligible(members)
	return r.appendEligible(to, q)
}

// appendEligible reads a selection's eligible backends. Prefill engines count only under AutoMaxActive, since a number is no
// measure of their work.
func (r *Router) appendEligible(to []admission.Engine, q *selection) []admission.Engine {
	most := int(r.maxActive.Load())
	if slices.Contains(q.eligible, q.req.Pin) {
		return append(to, r.readEngine(q.req.Pin, most))
	}
	for _, b := range q.eligible {
		e := r.readEngine(b, most)
		if _, transfer := b.Role(); most == AutoMaxActive && r.alwaysSplits(transfer) && q.groupOf(transfer, false) != nil {
			e.Role = admission.Decode
		}
		to = append(to, e)
	}
	if most != AutoMaxActive {
		return to
	}
	for _, g := range q.groups {
		for _, b := range g.backends {
			e := r.readEngine(b, most)
			e.Role = admission.Prefill
			to = append(to, e)
		}
	}
	return to
}

// readEngine returns b's room under that argument of SetMaxActive.
func (r *Router) readEngine(b *Backend, most int) admission.Engine {
	_, transfer := b.Role()
	e := admission.Engine{Key: b.capacity.key, Transfer: transfer.Group, HasSlotsOnly: most != AutoMaxActive, HomeWaiters: b.capacity.waiters.Load()}
	if e.HasSlotsOnly {
		e.Slots = int64(b.slotLimit(most))
		e.Requests = r.mostActive(b)
		e.Foreign = b.Bypass()
	} else {
		read := r.readRoom(b)
		e.Engine = read.Engine
		e.Requests = read.requests - read.Foreign
		e.Unsized = read.unsized
	}
	if !e.HasSlotsOnly && !b.slotted.Load() {
		e.Prefixes = backendPrefixes{r, b}
	}
	e.SecondsPerEnd = b.queue.secondsPerSlot.Or(1 / float64(max(e.Requests, 1)))
	return e
}

// backendPrefixes implements admission.RunningPrefixes.
type backendPrefixes struct {
	router  *Router
	backend *Backend
}

func (p backendPrefixes) Runs(hash uint64) bool {
	a, lastBlock := &p.backend.capacity.account, []uint64{hash}
	a.mu.Lock()
	runsHere := a.contexts.SharedBlocks(lastBlock) > 0
	a.mu.Unlock()
	return runsHere || p.router.peersWithPrefix(p.backend, lastBlock) > 0
}
