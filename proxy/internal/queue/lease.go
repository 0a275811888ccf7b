package queue

import (
	"time"
)

// Lease is a tenant's hold on room, from a request's admission to the end of its answer. Weights share the time of
// leases, and reserves count them. The zero value holds nothing.
type Lease struct {
	queue               *Queue
	pool, group, tenant string
	part                string // see CountIn; "" for none
	units               int
	waited              bool
}

// Resize makes a lease hold so many units, above 0. It does nothing on nil, or on a lease that holds nothing.
func (l *Lease) Resize(units int) {
	if l == nil || l.queue == nil || units == l.units {
		return
	}
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	l.add(units-l.units, time.Now())
}

// add changes the number of the lease's units. Queue.mu is held.
func (l *Lease) add(units int, now time.Time) {
	l.units += units
	l.addTo(l.group, units, now)
	if l.part != "" {
		l.addTo(l.part, units, now)
	}
}

func (l *Lease) addTo(group string, units int, now time.Time) {
	l.queue.scheduler.List.AddHeld(group, l.tenant, units, now)
	l.queue.leases.addLocal(group, l.tenant, units)
}

// CountIn also counts a lease under the name of a part of its group, for Reserves.Apart. Peers learn that within a
// second. Call it once at most. It does nothing on nil, or on a lease that holds nothing.
func (l *Lease) CountIn(part string) {
	if l == nil || l.queue == nil {
		return
	}
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	l.part = part
	l.addTo(part, l.units, time.Now())
}

// Release ends the lease. Call it before the request leaves its backend's load, or another tenant could take
// reserved room. A second call does nothing, nor does one on nil.
func (l *Lease) Release() {
	if l == nil || l.queue == nil {
		return
	}
	q := l.queue
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	l.add(-l.units, now)
	l.queue = nil
	if !l.waited && !q.hasWaiters(l.group, now) {
		return // the next whole report will do
	}
	if node := q.cluster.lookupScheduler(l.pool); node != "" {
		q.leases.reportLeases(node, l.group, l.tenant)
	}
}
