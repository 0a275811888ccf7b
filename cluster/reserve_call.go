package cluster

import (
	"context"
	"slices"
	"sync"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
)

// The reasons for deciding without an owner. They are label values.
const (
	ReasonDown     = "down"     // there is no link to the owner
	ReasonHung     = "hung"     // it missed several calls and is skipped for a moment
	ReasonTimeout  = "timeout"  // it did not answer within the budget
	ReasonBusy     = "busy"     // its link's lane is full
	ReasonDisputed = "disputed" // its answer can't be used; see applyAnswer
	ReasonGone     = "gone"     // the client left
)

// calls are the reservations in flight to one owner. An id stays until its grant is booked here, so
// that a held set sent meanwhile does not release it at the owner.
type calls struct {
	mu      sync.Mutex
	waiting map[ledger.ID]*call
}

// call is one reservation request in flight. It is reused.
type call struct {
	answered chan struct{} // signalled by the answer, or when the link ends

	// calls.mu guards the fields below until the call has ended.
	done    bool
	granted bool
	answer  wire.Answer
	figures []wire.Figure
}

func newCall() *call { return &call{answered: make(chan struct{}, 1)} }

// begin sends the request and registers it, atomically with respect to held sets.
func (s *calls) begin(p *Peer, id ledger.ID, k *call, frame []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !p.Send(link.Urgent, wire.Reserve, frame) {
		return false
	}
	if s.waiting == nil {
		s.waiting = make(map[ledger.ID]*call)
	}
	k.done = false
	s.waiting[id] = k
	return true
}

// end unregisters the call, and reports whether its answer has arrived.
func (s *calls) end(id ledger.ID, k *call) (answered bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, id)
	select {
	case <-k.answered:
	default:
	}
	return k.done
}

// abandon wakes all callers, because the link is down.
func (s *calls) abandon() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.waiting {
		if !k.done {
			state.Wake(k.answered)
		}
	}
}

// isAnswered reports whether the call has its answer.
func (s *calls) isAnswered(k *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return k.done
}

// deliver passes an answer to its caller.
func (s *calls) deliver(granted bool, r *wire.Reader) {
	a, n := r.Answer()
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.waiting[a.ID]
	if k == nil || k.done {
		return
	}
	k.granted, k.answer, k.figures = granted, a, k.figures[:0]
	for range n {
		k.figures = append(k.figures, r.Figure())
	}
	if k.done = !r.Bad(); k.done {
		state.Wake(k.answered)
	}
}

// askOwner asks one owner to choose and book. There are three outcomes: booked (done), owner
// unavailable (why is set), or refused (neither), which also updates the owner's score or excludes
// its full backends.
func (a *attempt) askOwner(ctx context.Context, ownerIndex int, bound float64) (g ledger.Grant, done bool, why string) {
	if ownerIndex == a.v.self {
		g, done = a.reserveLocal(bound)
		return g, done, ""
	}
	p, k := a.v.peers[ownerIndex], a.s.call
	now := a.loads.cfg.Now()
	if p == nil || !p.Linked() {
		return g, false, ReasonDown
	}
	// far is the least time that a call to this owner is given: two round trips, up to a limit.
	far, tooFar := p.MinWait()
	deadline := a.deadline
	if a.limited { // a slow owner must not use up the time of the next, whose limits would then go unchecked
		deadline = now + max(HealthyFactor*a.loads.cfg.OwnerBudget, far)
	}
	switch {
	case tooFar:
		return g, false, ReasonTimeout
	case p.health.Hung(now):
		return g, false, ReasonHung
	case now >= deadline:
		return g, false, ReasonTimeout
	}
	if far > a.deadline-now && !a.extended {
		a.deadline, a.extended = now+2*far, true // once: further owners share what is left
		deadline = max(deadline, a.deadline)
	}
	limit := min(max(p.health.Timeout(a.loads.cfg.OwnerBudget), far), deadline-now)
	if a.limited {
		p.changes.flush(p) // the owner must know of the slots that this node has released
	}
	a.encodeRequest(bound)
	if !p.calls.begin(p, a.o.ID, k, a.s.frame) {
		return g, false, ReasonBusy
	}
	switch a.loads.waiter.wait(ctx, k.answered, limit) {
	case TimedOut:
		why = ReasonTimeout
	case Cancelled:
		why = ReasonGone
	case Signalled:
		if !p.calls.isAnswered(k) {
			why = ReasonDown
		}
	}
	if why != "" && !p.calls.end(a.o.ID, k) {
		if a.uncertain |= 1 << ownerIndex; why == ReasonTimeout {
			p.health.RecordMiss(now, a.loads.cfg.Now())
		}
		return g, false, why
	}
	a.lastCall = a.loads.cfg.Now() - now
	a.loads.metrics.ownerCall.Observe(a.lastCall.Seconds())
	g, done, why = a.applyAnswer(ownerIndex, k)
	p.calls.end(a.o.ID, k) // now that it is booked here
	return g, done, why
}

// applyAnswer applies an owner's answer, with the results of askOwner. The reason is ReasonDisputed
// if that node owns none of the candidates, could not book the request (it was released before, or
// the ledger is full), or names no backend that is still a candidate.
func (a *attempt) applyAnswer(ownerIndex int, k *call) (g ledger.Grant, done bool, why string) {
	for i := range k.figures {
		if e := a.loads.backends.withKey(k.figures[i].Key); e != nil {
			a.loads.cfg.Ledger.Note(e.number, k.figures[i].Load)
		}
	}
	if !k.granted {
		a.loads.metrics.refusals.Inc()
		a.loads.count.refused.Add(1)
		if k.answer.Refusal == wire.Full && a.excludeRefused(k.figures) {
			return g, false, ""
		}
		if k.answer.Refusal != wire.AboveBound {
			return g, false, ReasonDisputed
		}
		a.reported[ownerIndex] = k.answer.Score
		return g, false, ""
	}
	i := a.candidateIndex(k.answer.Key)
	if i < 0 {
		return g, false, ReasonDisputed
	}
	cand := &a.o.Candidates[i]
	booked := a.loads.cfg.Ledger.Adopt(ledger.Self, ledger.Held{ID: a.o.ID, Backend: cand.Backend, Novel: max(cand.Novel, 0)})
	a.loads.metrics.reservations.granted.Inc()
	return ledger.Grant{Index: i, Score: k.answer.Score, Booked: booked, Owner: a.v.names[ownerIndex]}, true, ""
}

// candidateIndex returns the index of a backend among all candidates, or -1.
func (a *attempt) candidateIndex(key uint64) int {
	e := a.loads.backends.withKey(key)
	if e == nil {
		return -1
	}
	return slices.IndexFunc(a.o.Candidates, func(c ledger.Candidate) bool { return c.Backend == e.number })
}

// maxOffers bounds the candidates sent to an owner. More would cost more time than the wider choice
// gains.
const maxOffers = 64

// encodeRequest encodes the Reserve frame for the collected candidates.
func (a *attempt) encodeRequest(bound float64) {
	offers := a.s.order.Candidates
	if len(offers) > maxOffers {
		offers = a.shortlist()
	}
	ask := wire.Ask{
		ID: a.o.ID, Bound: bound, ActiveBytes: a.o.ActiveBytes, LoadScale: a.o.LoadScale,
		ByRequests: a.o.ByRequests, Tie: a.o.Tie,
	}
	b := wire.AppendAsk(a.s.frame[:0], &ask, len(offers))
	for i := range offers {
		cand := &offers[i]
		key, _ := a.loads.backends.keyAt(cand.Backend)
		b = wire.AppendOffer(b, &wire.Offer{
			Key: key, Cost: cand.Cost, Slowness: cand.Slowness, Bypass: cand.Bypass, Novel: cand.Novel,
		})
	}
	if a.limited {
		for i := range offers {
			b = wire.AppendMaxActive(b, offers[i].MaxActive)
		}
	}
	a.s.frame = b
}

// shortlist returns the cheapest candidates, breaking ties with the order's Tie.
func (a *attempt) shortlist() []ledger.Candidate {
	s, list := a.s, a.s.order.Candidates
	s.short = a.loads.cfg.Ledger.Shortlist(&s.order, maxOffers, int(a.o.Tie%uint64(len(list))), s.short[:0])
	s.offers = s.offers[:0]
	for _, i := range s.short {
		s.offers = append(s.offers, list[i])
	}
	return s.offers
}
