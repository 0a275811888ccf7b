package sim

import (
	"time"

	"kvca/internal/admission"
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
	sim                *simulation
	nodes              productNodes
	scheduler          *admission.Scheduler
	polling, releasing bool
}

// admit routes a request once it has a place, or has waited for Config.SessionWait.
func (h *heldTurns) admit(j *job) {
	s, n := h.sim, h.nodes.nodeAt(j.node)
	j.place = n.router.AskPlace(n.routerRequest(j), n.present, router.Applicant{Pool: model, Owner: s.tenantOf(j).owner()})
	h.nodes.settle(j)
	if j.place == nil || !j.place.Waits() {
		s.enqueue(j)
		return
	}
	w := s.newWaiter(j, waitlist.HeadStart(j.place.Precedence(), s.cfg.SessionWait))
	w.Room = func() int { return h.room(j) }
	h.scheduler.Add(w, s.clock())
	s.later(j, s.cfg.SessionWait, func() {
		if h.scheduler.List.Drop(&w.Entry) {
			h.enter(j)
		}
	})
	h.poll()
}

func (h *heldTurns) enter(j *job) {
	j.place.Enter(h.nodes.nodeAt(j.node).present)
	h.sim.figures.held.add((h.sim.loop.now - j.arrived).Seconds())
	h.nodes.settle(j)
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
		for _, e := range h.scheduler.List.Entries(model) {
			if j := e.Owner.(*admission.Waiter).Request.(*job); j.place.NeedsNoRoom() && h.scheduler.List.Drop(e) {
				h.enter(j)
			}
		}
		h.releasing = false
	})
}

// poll looks for room for as long as turns wait.
func (h *heldTurns) poll() {
	if h.polling || h.scheduler.List.Len() == 0 {
		return
	}
	h.polling = true
	h.sim.loop.after(heldPollEvery, func() {
		h.polling = false
		h.poll()
	})
	h.admitNext()
}

// room lets one turn enter at a time, since the deciding node must first hear where it went.
func (h *heldTurns) room(j *job) int {
	if first := h.nodes.nodeAt(0); first.router.HasPlace(model, first.present, j.place.Bytes()) {
		return 1
	}
	return 0
}

// admitNext lets the next turn go if there is room.
func (h *heldTurns) admitNext() {
	s := h.sim
	for _, a := range h.scheduler.Schedule(model, s.clock(), nil) {
		j := a.Request.(*job)
		s.afterMessage(j, false, func() {
			h.enter(j)
			s.afterMessage(j, true, func() {
				h.scheduler.Pending.Settle(model, a.ID)
				h.admitNext()
			})
		})
	}
}

// productFlush is the default of Config.News.
const productFlush = 5 * time.Millisecond
