package waiting

import (
	"time"

	"kvca/proxy/internal/queue"
	"kvca/state"
)

// A waiter is overdue when its client would probably leave before the end of the answer. If such waiters got the slots,
// no answer would be finished, and the clients' retries would keep the queue that long for good. So an overdue waiter
// gives way to its tenant's others. It is not refused, since its timeout may be a wrong guess.

// earliestOverdue is the age below which no waiter is overdue, however long answers take.
func earliestOverdue(timeout time.Duration) time.Duration { return timeout / 4 }

// overdueAt reports whether a waiter of an age is overdue, and at which age to ask again; 0 is never. A waiter that has
// outlasted its timeout has none, and gets its place back.
func overdueAt(age, timeout, answer time.Duration) (isOverdue bool, next time.Duration) {
	from := timeout - max(answer+answer/2, timeout/10)
	until := timeout + timeout/4
	switch {
	case age < earliestOverdue(timeout):
		return false, earliestOverdue(timeout)
	case age < from:
		return false, min(from, age+timeout/4) // answers may get longer meanwhile
	case age < until:
		return true, until
	}
	return false, 0
}

// overdueWatch follows one wait. It belongs to the request's goroutine.
type overdueWatch struct {
	timeouts        *timeoutTable
	tenant          string
	named           time.Duration
	since, deadline time.Time
	changed         chan struct{}
	timer           *time.Timer // nil while nothing can change before the deadline
}

func (s *Service) watchOverdue(w *queue.Waiter, changed chan struct{}) overdueWatch {
	return overdueWatch{timeouts: s.timeouts, tenant: w.Tenant, named: w.Timeout, since: w.Since, deadline: w.Deadline, changed: changed}
}

// check reports whether the waiter is overdue, and has changed signalled when that may be different.
func (o *overdueWatch) check() bool {
	now := time.Now()
	timeout, answer := o.timeouts.lookup(o.tenant, o.named, now)
	age := now.Sub(o.since)
	isOverdue, next := overdueAt(age, timeout, answer)
	o.stop()
	if changed := o.changed; next > 0 && o.since.Add(next).Before(o.deadline) {
		o.timer = time.AfterFunc(next-age, func() { state.Wake(changed) })
	}
	return isOverdue
}

func (o *overdueWatch) stop() {
	if o.timer != nil {
		o.timer.Stop()
	}
}
