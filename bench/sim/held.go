package sim

import (
	"time"

	"kvca/router"
	"kvca/router/place"
	"kvca/router/queue/admission"
)

// heldPollEvery is how often queued sessions check for cache capacity, in addition to whenever a
// request ends. The product checks more often, which makes no difference for turns that take
// seconds.
const heldPollEvery = 500 * time.Millisecond

// releaseDelay is the time after which a queued turn notices that it needs no extra cache. The
// product wakes it at once, but one check for all turns of a burst keeps the simulation fast.
const releaseDelay = 250 * time.Millisecond

// limitEvery is how often a queued turn checks its wait limit under router.AutoSessionWait.
const limitEvery = time.Second

// heldTurns simulates session admission. It holds the turns (requests of a session) that wait for a
// "place", which is a session's cache reservation. As in the product, one node decides when the
// next turn is admitted, based on the updates from the other nodes.
type heldTurns struct {
	sim                *simulation
	nodes              productNodes
	scheduler          *admission.Scheduler
	polling, releasing bool
	isAuto             bool
	longestWait        time.Duration
}

func newHeldTurns(s *simulation, nodes productNodes) *heldTurns {
	h := &heldTurns{sim: s, nodes: nodes, isAuto: s.cfg.SessionWait == router.AutoSessionWait, longestWait: s.cfg.SessionWait}
	if h.isAuto {
		h.longestWait = place.MaxAutoWait
	}
	h.scheduler = admission.NewScheduler(admission.NoEngines{}, h.longestWait)
	return h
}

func (j *job) isHeld() bool { return j.place != nil && j.place.Waits() }

// admit routes a request once it has a place, or has waited for as long as it may.
func (h *heldTurns) admit(j *job) {
	s, n := h.sim, h.nodes.nodeAt(j.node)
	r, tenant := n.routerRequest(j), s.tenantOf(j)
	if !h.isAuto || !n.router.SkipPlace(r, n.present, tenant.owner) {
		r.Place = n.router.AskPlace(r, n.present, router.Applicant{Pool: model, Owner: tenant.owner(), Auto: h.isAuto})
	}
	j.place = r.Place
	h.nodes.settle(j)
	if !j.isHeld() {
		s.enqueue(j)
		return
	}
	j.holds++
	j.heldSince = s.loop.now
	w := s.newWaiter(j, 0)
	w.Since = w.Since.Add(-j.place.Urgency())
	w.Room = func() int { return h.room(j) }
	h.scheduler.Add(w, s.clock())
	h.watchLimit(j, w)
	h.poll()
}

// watchLimit admits a turn when its wait reaches the limit.
func (h *heldTurns) watchLimit(j *job, w *admission.Waiter) {
	if !w.Waits() {
		return
	}
	limit, pause := h.longestWait, h.longestWait
	if h.isAuto {
		pause = limitEvery
		if j.place.IsDue() || j.place.TurnsHaveStopped() {
			limit = 0
		}
	}
	if left := j.heldSince + limit - h.sim.loop.now; left > 0 {
		h.sim.loop.after(min(left, pause), func() { h.watchLimit(j, w) })
		return
	}
	h.scheduler.List.Drop(&w.Entry)
	h.enter(j)
}

// withdraw frees the place of a turn that will get no response, or ends its wait for a place.
func (h *heldTurns) withdraw(j *job) {
	if j.isHeld() {
		h.scheduler.List.Drop(&j.waiter.Entry)
	}
	j.waiter = nil
	j.closePlace()
	if j.node != none {
		h.nodes.settle(j)
	}
}

// enter ends a turn's wait for a place, whether or not there is capacity, and passes it on to the
// request queue.
func (h *heldTurns) enter(j *job) {
	j.place.Enter(h.nodes.nodeAt(j.node).present)
	h.sim.figures.held.add((h.sim.loop.now - j.heldSince).Seconds())
	h.nodes.settle(j)
	h.sim.enqueue(j)
	h.releaseSharers()
}

// releaseSharers admits, out of order, the turns that no longer need extra cache, because an
// admitted session holds nearly all of their prompt.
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

// poll checks for capacity periodically while turns wait.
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

// room returns 1 if there is a place for j, and otherwise 0. Only one turn is admitted at a time,
// since the deciding node must first learn where it went.
func (h *heldTurns) room(j *job) int {
	if first := h.nodes.firstLive(); first.router.HasPlace(model, first.present, j.place.Bytes()) {
		return 1
	}
	return 0
}

// admitNext admits the next turn if there is capacity.
func (h *heldTurns) admitNext() {
	s := h.sim
	for _, a := range h.scheduler.Schedule(model, s.clock(), nil) {
		j := a.Request.(*job)
		s.afterMessage(j, false, func() {
			if j.waiter == a.Waiter { // otherwise its node was killed meanwhile
				h.enter(j)
			}
			s.afterMessage(j, true, func() {
				h.scheduler.Pending.Settle(a.ID)
				h.admitNext()
			})
		})
	}
}
