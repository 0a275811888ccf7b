package queue

import "kvca/internal/admission"

// Admission is the room that a request was given, by TryLease or after a wait, until it is booked. The zero value holds none.
type Admission struct {
	queue       *Queue
	pool, group string
	// scheduler is the other node that has admitted the request, or "" for this one.
	scheduler string
	waiter    uint64           // its number, 0 if it has not waited
	grant     *admission.Grant // a pointer, so that the type stays comparable
	isUrgent  bool
}

// Grant is nil if the request has to find room itself: it has not waited, or its scheduler is of a release up to 0.7.0.
func (a *Admission) Grant() admission.Grant {
	if a.grant == nil {
		return nil
	}
	return *a.grant
}

// IsUrgent reports whether the request may use the headroom of higher priorities.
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
		q.scheduler.Pending.Settle(a.pool, admission.WaiterID{Number: a.waiter})
	default:
		q.scheduler.Pending.AddEntered(a.pool, a.group, -1)
	}
	q.mu.Unlock()
	if a.scheduler == "" && q.active.Load() > 0 {
		q.wakeWaiters(a.pool)
	}
}
