package sim

import (
	"math"
	"time"

	"kvca/internal/waitlist"
)

// waiters are requests that wait, in the order of the product's queues. Unlike those it has no bound.
type waiters struct {
	sim     *simulation
	list    *waitlist.List
	maxWait time.Duration
}

func newWaiters(s *simulation, maxWait time.Duration) waiters {
	return waiters{sim: s, list: waitlist.New(math.MaxInt, math.MaxInt64, maxWait), maxWait: maxWait}
}

func (w *waiters) now() time.Time { return time.Unix(0, int64(w.sim.loop.now)) }

// entryOf describes a request that begins to wait.
func (w *waiters) entryOf(j *job, precedence float64) *waitlist.Entry {
	t := w.sim.tenantOf(j)
	return &waitlist.Entry{
		Pool: model, Group: model, Tenant: t.Name, Class: t.Class, Weight: t.weight(),
		Since: w.now(), HeadStart: waitlist.HeadStart(precedence, w.maxWait), Owner: j,
	}
}

// admitNext removes and returns the first candidate that fits, or nil.
func (w *waiters) admitNext(reserves []waitlist.Reserves, fits func(*job) bool) *job {
	for _, e := range w.list.Candidates(model, w.now(), func(string) []waitlist.Reserves { return reserves }) {
		if j := e.Owner.(*job); fits(j) {
			w.list.Admit(e, w.now())
			return j
		}
	}
	return nil
}

// queue holds the requests beyond Config.MaxActive. No request times out in it.
type queue struct {
	waiters
	slots, active int
	reserved      map[string]float64 // percent, by tenant
}

func newQueue(s *simulation) *queue {
	q := &queue{waiters: newWaiters(s, s.cfg.QueueWait), slots: s.cfg.MaxActive * s.cfg.Backends, reserved: make(map[string]float64)}
	for _, t := range s.cfg.Tenants {
		q.reserved[t.Name] = t.ReservedPercent
	}
	return q
}

// enqueue routes a request as soon as the fleet has room for it.
func (s *simulation) enqueue(j *job) {
	q := s.queue
	if q == nil {
		s.route(j)
		return
	}
	n := s.gate.(*product).node
	e := q.entryOf(j, n.router.CachedShare(n.routerRequest(j), n.present))
	e.Timed = true
	q.list.Add(e, q.now())
	q.fillSlots()
}

// release gives back the slot of a request that has ended.
func (q *queue) release(j *job) {
	q.active--
	q.list.AddHeld(model, q.sim.tenantOf(j).Name, -1, q.now())
	q.fillSlots()
}

// fillSlots routes waiters while there are slots that they may take.
func (q *queue) fillSlots() {
	for q.active < q.slots {
		reserves := []waitlist.Reserves{{Slots: q.slots, Free: q.slots - q.active, Percent: q.reserved}}
		j := q.admitNext(reserves, func(*job) bool { return true })
		if j == nil {
			return
		}
		q.active++
		q.sim.route(j)
	}
}
