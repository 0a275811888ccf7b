package sim

import (
	"time"

	"kvca/internal/waitlist"
	"kvca/router"
)

// heldPollEvery is how often held turns look for room besides when a request ends. The product does so
// more often, which makes no difference to turns of seconds.
const heldPollEvery = 100 * time.Millisecond

// releaseDelay is the time after which a held turn notices that it needs no room. The product wakes it at once; one look for all
// turns of a burst keeps the simulation fast.
const releaseDelay = 250 * time.Millisecond

// heldTurns are the turns that wait for a place in a cache. As in the product, one node decides
// when the next may go, by what it has heard from the others.
type heldTurns struct {
	sim  *simulation
	node func(number int) *node
	// changed tells that a node's places have changed.
	changed func(j *job)
	turns   waiters
	// entering says that the deciding node does not know yet where the last turn went.
	entering           bool
	polling, releasing bool
}

func newHeldTurns(s *simulation, node func(number int) *node, changed func(*job)) *heldTurns {
	return &heldTurns{sim: s, node: node, changed: changed, turns: newWaiters(s, s.cfg.SessionWait)}
}

// admit routes a request once it has a place, or has waited for Config.SessionWait.
func (h *heldTurns) admit(j *job) {
	s, n := h.sim, h.node(j.node)
	j.place = n.router.AskPlace(n.routerRequest(j), n.present, router.Applicant{Pool: model, Owner: s.tenantOf(j).owner()})
	h.changed(j)
	if j.place == nil || !j.place.Waits() {
		s.enqueue(j)
		return
	}
	e := h.turns.entryOf(j, j.place.Precedence())
	h.turns.list.Add(e, h.turns.now())
	s.later(j, s.cfg.SessionWait, func() {
		if h.turns.list.Drop(e) {
			h.enter(j)
		}
	})
	h.poll()
}

func (h *heldTurns) enter(j *job) {
	j.place.Enter(h.node(j.node).present)
	h.sim.figures.held.add((h.sim.loop.now - j.arrived).Seconds())
	h.changed(j)
	h.sim.enqueue(j)
	h.releaseSharers()
}

// releaseSharers lets the turns go whose prompts others have brought.
func (h *heldTurns) releaseSharers() {
	if h.releasing {
		return
	}
	h.releasing = true
	h.sim.loop.after(releaseDelay, func() {
		for _, e := range h.turns.list.Entries(model) {
			if j := e.Owner.(*job); j.place.NeedsNoRoom() && h.turns.list.Drop(e) {
				h.enter(j)
			}
		}
		h.releasing = false
	})
}

// poll looks for room for as long as turns wait.
func (h *heldTurns) poll() {
	if h.polling || h.turns.list.Len() == 0 {
		return
	}
	h.polling = true
	h.sim.loop.after(heldPollEvery, func() {
		h.polling = false
		h.poll()
	})
	h.admitNext()
}

// admitNext lets the next turn go if there is room.
func (h *heldTurns) admitNext() {
	s, first := h.sim, h.node(0)
	if h.entering {
		return
	}
	e := h.turns.admitNext(nil, func(e *waitlist.Entry) bool {
		return first.router.HasPlace(model, first.present, e.Owner.(*job).place.Bytes())
	})
	if e == nil {
		return
	}
	j := e.Owner.(*job)
	h.entering = true
	var there, back time.Duration
	if j.node != 0 {
		there, back = s.cfg.Delay, s.cfg.Delay+max(s.cfg.News, productFlush)
	}
	s.loop.after(there, func() { h.enter(j) })
	s.loop.after(there+back, func() {
		h.entering = false
		h.admitNext()
	})
}

// productFlush is the default of Config.News.
const productFlush = 5 * time.Millisecond
