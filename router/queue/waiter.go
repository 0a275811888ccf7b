package queue

import (
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/room"
	"kvca/router/queue/waitlist"
	"kvca/state/queuemsg"
)

// The bounds of a tenant's weight.
const (
	MinWeight = 0.01
	MaxWeight = 1000
)

// Waiter describes a waiting request.
type Waiter struct {
	// Tenant shares the engines with the other tenants of its class, in proportion to Weight.
	Tenant string
	// Person and User are as in waitlist.Entry. A tenant's persons are served round-robin, and so are the end users of
	// each person.
	Person, User uint64
	// Model is the requested model. A full queue evicts from the user and model with the most waiters.
	Model string
	// Class is the priority class, from 0 for the highest priority to 9 for the lowest.
	Class int
	// IsFlex says that the client has asked to yield to all tenants. Only such a request may have Class 10.
	IsFlex bool
	// Weight is the tenant's share. It is clamped to the valid range; zero means 1.
	Weight float64
	// Bytes is the gateway's memory that the request occupies while it waits.
	Bytes int64
	// IgnoresBounds keeps a full queue from rejecting the request. The caller must bound the number of such waiters.
	IgnoresBounds bool
	// StartsAtDeadline says that the caller serves the request after ErrWaited, which then counts as no rejection.
	StartsAtDeadline bool
	// Limit is the kind of limit under which the request waits. A scheduler with EngineLists accepts the waiter even if
	// the two nodes have different backends, but declines a waiter whose Limit is 0.
	Limit queuemsg.Limit
	// Size is how much capacity the request needs. It is passed to the function that was given to Queue.Share.
	Size int64
	// Demand lets the scheduler calculate what the request needs on each engine, and grant it the engines with
	// capacity. It also lists the engines that have the prompt cached or the model loaded. Without a Demand, the waiter
	// is admitted when its Room allows.
	Demand *admission.Demand
	// Units is the request's share of an engine, out of 10,000, under --max-active auto. Otherwise it is 0. Need is the
	// request's memory and prefill on the engine where it needs least.
	Units int
	Need  room.Need
	// Cached returns the fraction of the prompt that a backend has cached, from 0 to 1. nil means none. It is called
	// once, and only if the request has to wait. See waitlist.HeadStart.
	Cached func() float64
	// MaxWait replaces the queue timeout for this request, unless it is 0. The order of waiters still depends on the
	// queue's own MaxWait.
	MaxWait time.Duration
	// Deadline ends the wait. Zero means MaxWait from now.
	Deadline time.Time
	// Since is when the request arrived, so that a request that re-enters the queue keeps its age. Zero means now.
	Since time.Time
	// Timeout is the timeout that the client has specified, or 0. The queue reads only Overdue, which says that the
	// response would probably come too late. An overdue request goes after its tenant's other requests.
	Timeout time.Duration
	Overdue bool
	// Requeue reports whether the request should leave the queue to wait elsewhere. nil means never. Wait calls it on
	// the caller's goroutine, after each signal on Changed, or four times a second if Changed is nil.
	Requeue func() bool
	// Changed signals that the result of Requeue may have changed.
	Changed <-chan struct{}
	// Lease receives the units of an admitted request. Without a Lease, the queue can't know how long the units are
	// held, so it charges the tenant the same for each request.
	Lease *Lease
	// Admission must not be nil. It receives the capacity of an admitted request, and the caller must release it.
	// Capacity that this node's scheduler has granted stays taken however long the booking takes.
	Admission *Admission
}

func (w Waiter) clamped() Waiter {
	w.Units = min(max(w.Units, 0), room.Units)
	w.Bytes = max(w.Bytes, 0)
	if !w.IsFlex || w.Class != waitlist.FlexClass {
		w.Class = min(max(w.Class, 0), waitlist.FlexClass-1)
	}
	if !(w.Weight > 0) {
		w.Weight = 1
	}
	w.Weight = min(max(w.Weight, MinWeight), MaxWeight)
	return w
}

// Room returns how many more requests a pool can take. The queue calls it from any goroutine, possibly under its lock.
// It must not block, panic or call the queue.
type Room func() int

// units is how many units the request's lease holds. If --max-active is a fixed number, each request holds one.
func (w *Waiter) units() int { return max(w.Units, 1) }

// entry is one queued request.
type entry struct {
	Waiter
	pool      string
	headStart time.Duration
	room      Room
	// isLeased says that the request gets a lease on the node where it waits.
	isLeased bool
	// listed is the request's entry in Queue.local, and scheduled is its entry in Queue.scheduler.
	listed    waitlist.Entry
	scheduled admission.Waiter

	id   admission.WaiterID
	done chan error // nil for a peer's waiter
}

func newEntry(pool string, w Waiter, room Room) *entry {
	return &entry{Waiter: w.clamped(), pool: pool, room: room, isLeased: w.Lease != nil, done: make(chan error, 1)}
}

// listEntry describes e to a list. The entry is exempt from the list's bounds, because only Queue.local has bounds.
func (e *entry) listEntry(group string) waitlist.Entry {
	return waitlist.Entry{
		Pool: e.pool, Group: group, Tenant: e.Tenant, Person: e.Person, User: e.User, Model: e.Model, Class: e.Class, Weight: e.Weight, Exempt: true,
		Since: e.Since, Deadline: e.Deadline, HeadStart: e.headStart, Overdue: e.Overdue, Timed: e.isLeased, Units: e.Units, Owner: e,
	}
}

// forScheduler describes e to the scheduler. Unless e is withdrawn, the scheduler keeps it for grace past its deadline.
func (e *entry) forScheduler(group string, grace time.Duration) *admission.Waiter {
	e.scheduled = admission.Waiter{
		Entry: e.listEntry(group), ID: e.id, Demand: e.Demand, Room: e.room, GivesUp: e.Deadline, AlwaysSettles: e.Admission != nil, Request: e,
	}
	e.scheduled.Deadline = e.Deadline.Add(grace)
	return &e.scheduled
}

// ownerOf returns the waiter of an entry of either list.
func ownerOf(e *waitlist.Entry) *entry {
	if w, isScheduled := e.Owner.(*admission.Waiter); isScheduled {
		return w.Request.(*entry)
	}
	return e.Owner.(*entry)
}

// ownersOf returns the waiters of a list's entries. Queue.mu is held.
func ownersOf(list []*waitlist.Entry) []*entry {
	owners := make([]*entry, len(list))
	for i, e := range list {
		owners[i] = ownerOf(e)
	}
	return owners
}

// couldTakeRoom reports whether a waiter could use the capacity that an arrival would take. That is always true of a
// waiter with Units, which may be waiting for small amounts of capacity to add up.
func couldTakeRoom(e *waitlist.Entry) bool { return e.Units > 0 || ownerOf(e).room() > 0 }

func (e *entry) waitMessage(now time.Time) *queuemsg.Message {
	n := &e.Need
	m := &queuemsg.Message{
		Op: queuemsg.Wait, Pool: e.pool, ID: e.id.Number, Tenant: e.Tenant, Person: e.Person, User: e.User, Class: uint8(e.Class), Weight: e.Weight,
		Waited: now.Sub(e.Since), Left: e.Deadline.Sub(now), HeadStart: e.headStart, Overdue: e.Overdue,
		Limit: e.Limit, Size: e.Size, Leased: e.Lease != nil,
		Need: queuemsg.Need{Units: e.Units, Prompt: n.Prompt, Answer: n.Answer, Prefill: n.Prefill, Sequences: n.Sequences, Priority: uint8(n.Priority)},
	}
	if d := e.Demand; d != nil {
		m.Demand = &queuemsg.Demand{
			Prompt: d.Need.Prompt, Prefill: d.Need.Prefill, Length: int64(d.Need.Length),
			Homes: d.Homes, Prefixes: d.Prefixes, MaySplit: d.MaySplit, IsAgent: d.Need.IsAgent,
		}
	}
	return m
}

// waiterOf is the reverse of waitMessage.
func waiterOf(m *queuemsg.Message, now time.Time) Waiter {
	n := &m.Need
	var demand *admission.Demand
	if d := m.Demand; d != nil {
		need := room.Need{
			Prompt: d.Prompt, Answer: n.Answer, Prefill: d.Prefill, Length: room.Length(d.Length), Sequences: n.Sequences,
			Priority: room.Priority(n.Priority), IsAgent: d.IsAgent,
		}
		demand = &admission.Demand{Need: need, Homes: d.Homes, Prefixes: d.Prefixes, MaySplit: d.MaySplit}
	}
	return Waiter{
		Tenant: m.Tenant, Person: m.Person, User: m.User, Class: int(m.Class), IsFlex: m.Class == waitlist.FlexClass, Weight: m.Weight,
		Overdue: m.Overdue, Since: now.Add(-m.Waited), Deadline: now.Add(m.Left), Units: n.Units, Demand: demand,
	}.clamped()
}

// Admission is the capacity that a request was given, by TryLease or after a wait. The request holds it until it is
// booked. The zero value holds nothing.
type Admission struct {
	queue       *Queue
	pool, group string
	// scheduler is the other node that has admitted the request, or "" for this one.
	scheduler string
	waiter    uint64           // the waiter's number, or 0 if the request did not wait
	grant     *admission.Grant // a pointer, so that the type stays comparable
	isUrgent  bool
}

// Grant returns the engines that the request may use. It is nil if the request did not wait or has no Demand, and so
// has to find capacity itself.
func (a *Admission) Grant() admission.Grant {
	if a.grant == nil {
		return nil
	}
	return *a.grant
}

// IsUrgent reports whether the request may use the headroom, which is the capacity that engines keep free for higher
// priorities. The scheduler allows that for a tenant below its reserve, and for some requests that have waited for
// long.
func (a *Admission) IsUrgent() bool { return a.isUrgent }

// Release reports that the request shows in the pool's load, or never will. A second call does nothing.
func (a *Admission) Release() {
	q := a.queue
	if q == nil {
		return
	}
	a.queue = nil
	q.mu.Lock()
	switch {
	case a.scheduler != "":
		q.cluster.reportBooking(a.scheduler, a.pool, a.waiter)
	case a.waiter != 0:
		q.scheduler.Pending.Settle(admission.WaiterID{Number: a.waiter})
	default:
		q.scheduler.Pending.AddEntered(a.pool, a.group, -1)
	}
	q.mu.Unlock()
	if a.scheduler == "" && q.active.Load() > 0 {
		q.rounds.wakeWaiters(a.pool)
	}
}
