package sim

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"kvca/internal/room"
	"kvca/internal/waitlist"
	"kvca/router"
)

// pollInterval is how often the product's queue looks for room that the end of a prefill has freed.
const pollInterval = 20 * time.Millisecond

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
func (w *waiters) admitNext(reserves []waitlist.Reserves, fits func(*waitlist.Entry) bool) *waitlist.Entry {
	all := w.list.CandidatesWithRoom(model, w.now(), func(string) []waitlist.Reserves { return reserves }, fits)
	if len(all) == 0 {
		return nil
	}
	w.list.Admit(all[0], w.now())
	return all[0]
}

// queue holds the requests for which no backend has a free slot under Config.MaxActive, by the rules of package
// kvca/proxy/internal/turn. No request times out in it.
type queue struct {
	waiters
	node     *node
	reserved map[string]float64 // percent, by tenant
	classes  room.Classes
	// forAnySlot counts, by class, the waiters that take any slot.
	forAnySlot [waitlist.Classes]int
}

func newQueue(s *simulation, n *node) *queue {
	q := &queue{waiters: newWaiters(s, s.cfg.QueueWait), node: n, reserved: make(map[string]float64)}
	for _, t := range s.cfg.Tenants {
		q.classes = q.classes.With(t.Class)
		if t.ReservedPercent > 0 {
			q.reserved[t.Name] = t.ReservedPercent
		}
	}
	return q
}

// slotWaiter is a request in the queue.
type slotWaiter struct {
	*job
	entry waitlist.Entry // as it has arrived
	// awaited is the backend that has its prompt, while it waits for just that one. It does so once.
	awaited    *router.Backend
	hasAwaited bool
	// need is what it waits for under router.AutoMaxActive. It reckons with no shared prefix once it has foundNoRoom.
	need        room.Need
	foundNoRoom bool
}

// enqueue routes a request as soon as a backend has a slot for it.
func (s *simulation) enqueue(j *job) {
	q := s.queue
	if q == nil {
		s.route(j)
		return
	}
	w := &slotWaiter{job: j, entry: *q.entryOf(j, q.node.router.CachedShare(q.node.routerRequest(j), q.node.present))}
	w.entry.Timed = true
	w.entry.Owner = w
	q.add(w, model)
	q.fillSlots()
}

// add lets a request wait in a pool, with the age that it has.
func (q *queue) add(w *slotWaiter, pool string) *waitlist.Entry {
	e := w.entry
	e.Pool = pool
	if q.isAuto() {
		q.estimate(w, &e)
	}
	w.slots = max(e.Units, 1)
	if w.awaited == nil {
		q.forAnySlot[e.Class]++
	}
	q.list.Add(&e, q.now())
	return &e
}

func (q *queue) isAuto() bool { return q.sim.cfg.MaxActive == router.AutoMaxActive }

// estimate gives a waiter and its entry their size.
func (q *queue) estimate(w *slotWaiter, e *waitlist.Entry) {
	request := q.node.routerRequest(w.job)
	request.Tenant = e.Tenant
	request.Rank = q.classes.RankOf(e.Class)
	estimate := q.node.router.Estimate(request, q.backendsOf(w))
	e.Units = estimate.Units
	e.HeadStart = waitlist.HeadStart(room.Precedence(estimate.Prefill, q.maxWait), q.maxWait)
	w.need = estimate.Least
	if w.foundNoRoom {
		w.need = estimate.Most
	}
}

func (q *queue) backendsOf(w *slotWaiter) []*router.Backend {
	if w.awaited != nil {
		return []*router.Backend{w.awaited}
	}
	return q.node.present
}

// release gives back the slot of a request that has ended.
func (q *queue) release(j *job) {
	q.list.AddHeld(model, q.sim.tenantOf(j).Name, -j.slots, q.now())
	q.fillSlots()
}

// fillSlots books waiters while there are slots that they may take.
func (q *queue) fillSlots() {
	for q.list.Len() > 0 {
		var reserves []waitlist.Reserves
		if len(q.reserved) > 0 {
			slots, free := q.node.router.Slots(q.node.present, q.sim.cfg.MaxActive)
			reserves = []waitlist.Reserves{{Slots: slots, Free: free, Percent: q.reserved}}
		}
		e := q.admitNext(reserves, q.hasRoom)
		if e == nil || !q.book(e.Owner.(*slotWaiter)) {
			return
		}
	}
}

// hasRoom also sets the rank with which the waiter would be booked.
func (q *queue) hasRoom(e *waitlist.Entry) bool {
	w := e.Owner.(*slotWaiter)
	if !q.isAuto() {
		return q.node.router.Room(q.backendsOf(w), q.sim.cfg.MaxActive) > 0
	}
	w.need.Rank = q.classes.RankOf(e.Class)
	if e.IsUrgent() {
		w.need = w.need.Urgent()
	}
	return q.node.router.RoomForNeed(&router.Request{}, q.backendsOf(w), w.need) > 0
}

// book routes an admitted request, or lets it wait on. It returns false if that has found no slot at all.
func (q *queue) book(w *slotWaiter) bool {
	if w.awaited == nil {
		q.forAnySlot[w.entry.Class]--
	}
	w.stopAwaiting()
	request := q.node.routerRequest(w.job)
	request.NeedsSlot = true
	request.Tenant = w.entry.Tenant
	request.Rank = w.need.Rank
	request.MayWait = !w.hasAwaited
	request.OthersWait = q.othersWait(w)
	t, err := q.node.router.Route(context.Background(), request, q.node.present)
	full, waitsOn := errors.AsType[*router.FullError](err)
	if !waitsOn {
		if q.maxWait > 0 && q.now().Sub(w.entry.Since) > q.maxWait {
			q.sim.figures.overdue++
		}
		w.leg++
		backend := none
		if err == nil {
			backend = q.node.numbers[t.Backend]
			q.resize(w, max(t.Units(), 1))
		}
		q.sim.decided(w.job, backend, t)
		return true
	}
	q.list.AddHeld(model, w.entry.Tenant, -w.slots, q.now())
	if full.Backend == nil {
		w.foundNoRoom = true
		q.add(w, model)
		return false
	}
	q.await(w, full)
	return true
}

// resize replaces the estimate of a request's slots by what it has booked.
func (q *queue) resize(w *slotWaiter, slots int) {
	if slots != w.slots {
		q.list.AddHeld(model, w.entry.Tenant, slots-w.slots, q.now())
		w.slots = slots
	}
}

// await lets a request wait for the backend that has its prompt, for as long as that pays.
func (q *queue) await(w *slotWaiter, full *router.FullError) {
	w.awaited = full.Backend
	w.hasAwaited = true
	w.awaited.AddWaiters(1)
	e := q.add(w, model+" at "+w.awaited.ID)
	left := router.MaxWaitRounds * full.Saves
	if q.maxWait > 0 {
		left = min(left, q.maxWait/2)
	}
	var nextRound func()
	nextRound = func() {
		round := min(full.Saves, left)
		left -= round
		q.sim.later(w.job, round, func() {
			switch {
			case !e.Waits():
			case left > 0 && q.othersWait(w):
				nextRound()
			default:
				q.list.Drop(e)
				w.stopAwaiting()
				q.add(w, model)
				q.fillSlots()
			}
		})
	}
	nextRound()
}

// othersWait is router.Request.OthersWait.
func (q *queue) othersWait(w *slotWaiter) bool {
	return slices.ContainsFunc(q.forAnySlot[:w.entry.Class+1], func(n int) bool { return n > 0 })
}

func (w *slotWaiter) stopAwaiting() {
	if w.awaited != nil {
		w.awaited.AddWaiters(-1)
		w.awaited = nil
	}
}
