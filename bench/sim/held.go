package sim

import (
	"slices"
	"time"

	"kvca/proxy/tenant"
	"kvca/router"
	sessions "kvca/state/session"
)

// heldPollEvery is how often held turns look for room besides when a request ends. The product does so
// more often, which makes no difference to turns of seconds.
const heldPollEvery = 100 * time.Millisecond

// heldTurns are the turns that wait for a place in a cache, in the order of their arrival. As in the
// product, one node decides when the next may go, by what it has heard from the others.
type heldTurns struct {
	sim  *simulation
	node func(number int) *node
	// changed tells that a node's places have changed.
	changed func(j *job)
	turns   []waiter
	// entering says that the deciding node does not know yet where the last turn went.
	entering bool
	polling  bool
}

// admit routes a request once it has a place, or has waited for Config.SessionWait.
func (h *heldTurns) admit(j *job) {
	s, n := h.sim, h.node(j.node)
	j.place = n.router.AskPlace(n.routerRequest(j), n.present, router.Applicant{Pool: model, Owner: sessions.Owner{Weight: 1}})
	h.changed(j)
	if j.place == nil || !j.place.Waits() {
		s.enqueue(j)
		return
	}
	rank := s.loop.now - tenant.HeadStart(j.place.Precedence(), s.cfg.SessionWait)
	h.turns = insertWaiter(h.turns, waiter{j, rank})
	s.later(j, s.cfg.SessionWait, func() {
		if i := slices.IndexFunc(h.turns, func(w waiter) bool { return w.job == j }); i >= 0 {
			h.turns = slices.Delete(h.turns, i, i+1)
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
}

// poll looks for room for as long as turns wait.
func (h *heldTurns) poll() {
	if h.polling || len(h.turns) == 0 {
		return
	}
	h.polling = true
	h.sim.loop.after(heldPollEvery, func() {
		h.polling = false
		h.poll()
	})
	h.admitNext()
}

// admitNext lets the first turn go if there is room.
func (h *heldTurns) admitNext() {
	s, first := h.sim, h.node(0)
	if h.entering || len(h.turns) == 0 || !first.router.HasPlace(model, first.present, h.turns[0].job.place.Bytes()) {
		return
	}
	j := h.turns[0].job
	h.turns = h.turns[1:]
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
