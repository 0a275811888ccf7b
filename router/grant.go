package router

import (
	"cmp"
	"slices"

	"kvca/internal/admission"
	"kvca/state/ledger"
)

// grantAlone returns a request that no scheduler has seen with the grant that this node's view allows. If the request has to wait,
// it is returned as it is, with the reason.
func (r *Router) grantAlone(req *Request, members []*Backend) (*Request, *FullError) {
	if !r.needsGrant(req, members) {
		return req, nil
	}
	q := r.newSelection(req, members)
	defer q.release()
	if len(q.eligible) == 0 {
		return req, nil
	}
	demand, _ := q.describe()
	q.engines = r.appendEligible(q.engines[:0], q)
	waitFactor := 1.0
	if req.OthersWait {
		waitFactor = MaxWaitRounds
	}
	grant, awaited := admission.GrantAlone(demand, q.engines, waitFactor)
	clear(q.engines)
	switch {
	case awaited != nil && req.MayWait:
		home := slices.IndexFunc(q.eligible, func(b *Backend) bool { return b.capacity.key == awaited.Key })
		return req, &FullError{Backend: q.eligible[home], Saves: awaited.Saves}
	case !r.isAuto():
		return req, nil
	case grant == nil:
		return req, new(FullError)
	}
	granted := *req
	granted.Grant = grant
	return &granted, nil
}

// needsGrant is false under a number unless the request might wait for a full home, since the owners count the slots anyway.
func (r *Router) needsGrant(req *Request, members []*Backend) bool {
	most := int(r.maxActive.Load())
	if most == 0 || !req.NeedsSlot || req.Grant != nil {
		return false
	}
	return most == AutoMaxActive || req.MayWait && slices.ContainsFunc(members, func(b *Backend) bool { return r.freeSlots(b, most) == 0 })
}

// readLimits completes the states by the request's grant, or else by the backends' slots.
func (q *selection) readLimits() {
	q.withFreeSlot = len(q.states)
	most := int(q.router.maxActive.Load())
	q.isLimited = q.req.NeedsSlot && (q.req.Grant != nil || most > 0 && !q.req.prefillLeg)
	if !q.isLimited {
		return
	}
	for i, b := range q.eligible {
		f := &q.states[i]
		if q.req.Grant == nil {
			f.limit = int32(b.slotLimit(most))
		} else {
			limit, isGranted := q.req.Grant.Find(b.capacity.key)
			f.isDenied = !isGranted
			if limit > 0 {
				f.limit = int32(min(int64(limit)+f.bypass, maxRunning))
			}
		}
		if most > 0 {
			f.slots = cmp.Or(f.slots, int32(b.slotLimit(most)))
		}
		f.full = f.isDenied || f.limit > 0 && q.router.mostActive(b)+f.bypass >= int64(f.limit)
		if f.full {
			q.withFreeSlot--
		}
	}
}

// isOffered reports whether the order may book the eligible backend i. If all seem full they stay, since their owners know better.
func (q *selection) isOffered(i int) bool {
	f := &q.states[i]
	return !f.full || q.withFreeSlot == 0 && !f.isDenied
}

// offerFreeSlots adds the backends with room to an order that has none of them. Their load then decides.
func (q *selection) offerFreeSlots() {
	if !q.isLimited || slices.ContainsFunc(q.order.Candidates, func(c ledger.Candidate) bool { return q.isOffered(int(c.Ref)) }) {
		return
	}
	for i := range q.states {
		if q.isOffered(i) {
			q.addCandidate(i, 0)
		}
	}
}

// limitOrder lets the order book only where there is room. It returns false, and changes nothing, if no candidate is granted.
func (q *selection) limitOrder() bool {
	if !q.isLimited {
		return true
	}
	kept := 0
	for k, c := range q.order.Candidates {
		if !q.isOffered(int(c.Ref)) {
			continue
		}
		c.MaxActive = q.states[c.Ref].limit
		q.order.Candidates[kept] = c
		if q.splits != nil {
			q.splits[kept] = q.splits[k]
		}
		kept++
	}
	if kept > 0 {
		q.order.Candidates = q.order.Candidates[:kept]
	}
	return kept > 0
}
