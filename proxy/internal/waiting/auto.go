package waiting

import (
	"kvca/internal/admission"
	"kvca/internal/room"
	"kvca/proxy/internal/queue"
	"kvca/router"
)

func (s *Service) isAuto() bool { return s.settings.Load().MaxActive == router.AutoMaxActive }

// estimate returns what the request would take at this moment.
func (w *waiter) estimate() router.Estimate { return w.cfg.Router.Estimate(w.request.Candidates()) }

// addDemand completes a waiter by its demand, and under --max-active auto by its size and its head start.
func (w *waiter) addDemand(described *queue.Waiter) {
	q, backends := w.request.Candidates()
	e := w.cfg.Router.Estimate(q, backends)
	described.Demand = e.Demand
	if len(backends) > admission.MaxSmallPool && w.cfg.Queue.WaitingInClass(described.Class) < admission.ShortQueue {
		described.Demand = w.cfg.Router.WithFavorites(e.Demand, q, backends)
	}
	described.Units = e.Units
	described.Need = e.Least
	if e.Units > 0 {
		precedence := room.Precedence(e.Prefill, w.cfg.Queue.MaxWait())
		described.Cached = func() float64 { return precedence }
	}
}

// SetPriority gives a request its tenant, its priority and its goal under --max-active auto.
func (s *Service) SetPriority(q *router.Request, described *queue.Waiter) {
	if !s.isAuto() {
		return
	}
	s.Priorities.note(described, q.Model)
	q.Rank = s.Priorities.priorityOf(described, q.Model)
	q.Tenant = described.Tenant
	q.TimePerToken = s.settings.Load().TimePerToken
	if t := s.cfg.Roster().Named(described.Tenant); t != nil && t.TimePerToken > 0 {
		q.TimePerToken = t.TimePerToken
	}
}

// hasNewPriority reports whether a second user or a reload has changed the request's priority while it waited. A backlog that
// kept the priority of a lone user would fill the engines' own queues ahead of the newcomer.
func (w *waiter) hasNewPriority(described *queue.Waiter) bool {
	return w.isAuto() && w.Priorities.priorityOf(described, w.routing.Model) != w.priority
}

// PaysBySize reports whether Charge has an effect: the node has tenants, and --max-active auto.
func (use RoomUse) PaysBySize() bool { return use.isSized && use.lease != nil }

// Charge makes the tenant pay for so many room.Units from here on. It does nothing for 0.
func (use RoomUse) Charge(units int) {
	if use.PaysBySize() && units > 0 {
		use.lease.Resize(units)
	}
}
