package sim

import (
	"context"
	"errors"
	"slices"
	"time"

	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/router/ticket"
)

// pollInterval is how often the product's queue checks for capacity that peers or the end of a
// prefill have freed.
const pollInterval = 20 * time.Millisecond

// productNodes are the nodes of the product, one or many. Node 0 schedules the waiters of all.
type productNodes interface {
	nodeAt(number int) *node
	// firstLive returns the live node with the lowest number. At least one node must be live.
	firstLive() *node
	// run runs code on j's node as a task that may wait for peers.
	run(j *job, code func())
	// settle lets j's node send its changes to its peers. It is unrelated to Pending.Settle, which
	// ends a grant in the scheduler.
	settle(j *job)
}

func (s *simulation) clock() time.Time { return time.Unix(0, int64(s.loop.now)) }

// newWaiter sets j.waiter for a request that begins to wait. The simulated gateway never rejects a
// request for waiting. Messages to the scheduler are never lost, so AlwaysSettles is set: a grant
// needs no timeout, and ends only with Pending.Settle.
func (s *simulation) newWaiter(j *job, headStart time.Duration) *admission.Waiter {
	t := s.tenantOf(j)
	j.waiter = &admission.Waiter{
		Entry: waitlist.Entry{Pool: model, Group: model, Tenant: t.Name, Class: t.Class, Weight: t.weight(), Since: s.clock(), HeadStart: headStart},
		ID:    admission.WaiterID{Number: j.number + 1}, AlwaysSettles: true, Request: j,
	}
	return j.waiter
}

// afterMessage calls do once a message has passed between j's node and the scheduler on node 0. A
// message that reports a load also waits for the node's next write to its peers: for Config.News,
// and at least for productFlush.
func (s *simulation) afterMessage(j *job, reportsLoad bool, do func()) {
	switch {
	case j.node == 0:
		s.loop.after(0, do)
	case reportsLoad:
		s.loop.after(s.cfg.Delay+max(s.cfg.News, productFlush), do)
	default:
		s.loop.after(s.cfg.Delay, do)
	}
}

// queue carries requests to the product's scheduler and back, under Config.MaxActive. It implements
// admission.Fleet and admission.ChangeLog.
type queue struct {
	sim       *simulation
	nodes     productNodes
	scheduler *admission.Scheduler
	reserved  map[string]float64 // percent, by tenant
	classes   room.Classes
	isPolling bool
	// changes come from the watched router, which a restart of node 0 replaces.
	changes *router.LoadChanges
	watched *router.Router
}

// openQueues gives the product the queues that its settings ask for.
func (s *simulation) openQueues(nodes productNodes) {
	if s.cfg.SessionWait != 0 {
		s.held = newHeldTurns(s, nodes)
	}
	if s.cfg.MaxActive == 0 {
		return
	}
	q := &queue{sim: s, nodes: nodes, reserved: make(map[string]float64)}
	q.scheduler = admission.NewScheduler(q, s.cfg.QueueWait)
	for _, t := range s.cfg.Tenants {
		q.classes = q.classes.With(t.Class)
		if t.ReservedPercent > 0 {
			q.reserved[t.Name] = t.ReservedPercent
		}
	}
	s.queue = q
}

func (q *queue) AppendEngines(to []admission.Engine, _ string) (engines []admission.Engine, isLimited bool) {
	n := q.nodes.nodeAt(0)
	engines = n.router.AppendEngines(to, n.present, nil)
	return engines, len(engines) > len(to)
}

func (q *queue) AppendChanged(to []uint64) (keys []uint64, isComplete bool) {
	if r := q.nodes.nodeAt(0).router; r != q.watched {
		q.watched = r
		q.changes = r.WatchLoads()
		return to, false
	}
	return q.changes.AppendKeys(to)
}

func (q *queue) ReadEngine(_ string, key uint64) (admission.Engine, bool) {
	return q.nodes.nodeAt(0).router.ReadEngine(key, "")
}

func (q *queue) Reserves(string) []waitlist.Reserves {
	if len(q.reserved) == 0 {
		return nil
	}
	n := q.nodes.nodeAt(0)
	slots, free := n.router.Slots(n.present, q.sim.cfg.MaxActive)
	return []waitlist.Reserves{{Slots: slots, Free: free, Percent: q.reserved}}
}

func (q *queue) ReserveScope(pool string) string { return pool }

// enqueue routes a request as soon as an engine has capacity for it.
func (s *simulation) enqueue(j *job) {
	j.enqueued = s.clock()
	switch q := s.queue; {
	case q == nil:
		s.route(j)
	case q.scheduler.List.Len() > 0 || len(q.reserved) > 0:
		q.wait(j)
	default:
		q.nodes.run(j, func() {
			if !q.book(j, nil) {
				q.wait(j)
			}
		})
	}
}

// requestOf returns j's node and the request for its router. Request.Priority is the rank of the
// tenant's class among all classes.
func (q *queue) requestOf(j *job) (*node, *query.Request) {
	n, t := q.nodes.nodeAt(j.node), q.sim.tenantOf(j)
	r := n.routerRequest(j)
	r.Tenant = t.Name
	r.TimePerToken = t.TimePerToken
	r.Priority = q.classes.PriorityOf(t.Class)
	return n, r
}

func (q *queue) estimate(j *job) router.Estimate {
	n, r := q.requestOf(j)
	return n.router.Estimate(r, n.present)
}

// wait sends a request to the scheduler. Its wait counts from when it was enqueued, even if it has
// been sent before. A request with little to compute gets a head start over its tenant's other
// requests.
func (q *queue) wait(j *job) {
	q.hold(j, 0)
	e, maxWait := q.estimate(j), q.sim.cfg.QueueWait
	precedence := room.Precedence(e.Prefill, maxWait)
	// Only under fleet.AutoMaxActive does an estimate have units and a prefill time. Otherwise the
	// cached share decides.
	if e.Units == 0 {
		n, r := q.requestOf(j)
		precedence = n.router.CachedShare(r, n.present)
	}
	w := q.sim.newWaiter(j, waitlist.HeadStart(precedence, maxWait))
	w.Since = j.enqueued
	w.Timed = true
	w.Units = e.Units
	w.Demand = e.Demand
	// In a large pool, the scheduler would offer only the engines with the most capacity. So the
	// demand also lists its "favorites", the engines that routing would choose at this moment. They
	// are omitted behind a long queue, where they would become stale.
	if n, r := q.requestOf(j); len(n.present) > admission.MaxSmallPool && q.scheduler.List.CountInClass(w.Class) < admission.ShortQueue {
		w.Demand = n.router.WithFavorites(e.Demand, r, n.present)
	}
	if maxWait > 0 {
		w.GivesUp = w.Since.Add(maxWait)
	}
	q.sim.afterMessage(j, false, func() {
		q.scheduler.Add(w, q.sim.clock())
		q.schedule()
		if w.Waits() && w.Demand.IsWorthReview() {
			q.review(w, admission.FirstReview)
		}
	})
}

// review estimates a waiter's demand again after a pause, which doubles each time. Other requests
// may have brought its prompt to an engine meanwhile. If it then needs less than half as much, it
// is sent to the scheduler anew. Only long prompts are worth a review.
func (q *queue) review(w *admission.Waiter, pause time.Duration) {
	j := w.Request.(*job)
	q.sim.later(j, pause, func() {
		switch {
		case !w.Waits():
		case q.estimate(j).Demand.Outdates(w.Demand):
			q.scheduler.Drop(w)
			q.wait(j)
		default:
			q.review(w, 2*pause)
		}
	})
}

// schedule sends the next waiters their grants, and polls while any are left.
func (q *queue) schedule() {
	for _, a := range q.scheduler.Schedule(model, q.sim.clock(), nil) {
		j := a.Request.(*job)
		j.units = max(a.Units, 1)
		q.sim.afterMessage(j, false, func() { q.nodes.run(j, func() { q.bookAdmitted(j, a) }) })
	}
	if q.isPolling || q.scheduler.List.Len() == 0 {
		return
	}
	q.isPolling = true
	q.sim.loop.after(pollInterval, func() {
		q.isPolling = false
		q.schedule()
	})
}

// bookAdmitted books a request on its grant. The request waits again if the granted engines are
// full, or if it "loses its home": its prompt has been cached during the wait, and the grant has no
// engine that saves at least half as much as the best one. Either way Pending.Settle frees the
// capacity that the scheduler has kept for the grant. The next wait begins one hop, a network
// delay, later.
func (q *queue) bookAdmitted(j *job, a admission.Admission) {
	losesHome := a.Demand.IsWorthReview() && q.estimate(j).Demand.LosesHome(a.Demand, a.Grant)
	isBooked := !losesHome && q.book(j, a.Grant)
	q.sim.afterMessage(j, true, func() {
		q.scheduler.Pending.Settle(a.ID)
		if !isBooked {
			q.sim.later(j, hop, func() { q.wait(j) })
		}
		q.schedule()
	})
}

// book routes a request. It returns false if no engine has capacity.
func (q *queue) book(j *job, grant admission.Grant) bool {
	n, r := q.requestOf(j)
	r.NeedsSlot = true
	r.Grant = grant
	r.MayWait = grant == nil
	t, err := n.router.Route(context.Background(), r, n.present)
	if _, isFull := errors.AsType[*router.FullError](err); isFull {
		return false
	}
	if maxWait := q.sim.cfg.QueueWait; maxWait > 0 && q.sim.clock().Sub(j.enqueued) > maxWait {
		q.sim.figures.overdue++
	}
	j.leg++ // cancels what simulation.later has planned for j, such as a review
	backend := none
	if err == nil {
		backend = n.numbers[t.Backend]
		q.hold(j, max(t.Units(), 1))
	}
	q.sim.decided(j, backend, t)
	return true
}

// hold sets the capacity units that a request occupies on behalf of its tenant.
func (q *queue) hold(j *job, units int) {
	if units != j.units {
		q.scheduler.List.AddHeld(model, q.sim.tenantOf(j).Name, units-j.units, q.sim.clock())
		j.units = units
	}
}

// release frees the capacity of a request that has ended.
func (q *queue) release(j *job) {
	q.hold(j, 0)
	q.sim.afterMessage(j, true, q.schedule)
}

// withdraw forgets a request whose client has left.
func (q *queue) withdraw(j *job) {
	if j.waiter != nil && !j.isHeld() {
		q.scheduler.Drop(j.waiter)
	}
	q.release(j)
}

// pacesStreams reports whether the product measures the token rate of streams. Engines then have to
// report each token, which is slow.
func (c *Config) pacesStreams() bool {
	return c.MaxActive == fleet.AutoMaxActive && slices.ContainsFunc(c.Tenants, func(t Tenant) bool { return t.Class != c.Tenants[0].Class })
}

// noteTokens reports further output tokens of j to its node.
func (q *queue) noteTokens(j *job, tokens int) {
	j.tokens += tokens
	if t := j.ticket.(*ticket.Ticket); t.TimesEvents() {
		t.NoteEvents(int64(j.tokens))
		q.nodes.settle(j)
	}
}

// productFlush is the product's default for the least time between two writes to a peer, which
// applies if Config.News is 0.
const productFlush = 5 * time.Millisecond
