package tenant

import (
	"time"

	"kvca/internal/waitlist"
)

// Lease is a tenant's hold on a slot, from its admission to the end of its answer. Weights share the time of
// leases, and reserves count them. The zero value holds nothing.
type Lease struct {
	queue               *Queue
	pool, group, tenant string
	waited              bool
}

// TryLease is TryEnter that also fills lease, unless that is nil.
func (q *Queue) TryLease(pool, tenant string, lease *Lease, room Room) (s Slot, ok bool) {
	s, ok = q.TryEnter(pool, room)
	if !ok || lease == nil {
		return s, ok
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.scheduled.AddHeld(s.group, tenant, 1, time.Now())
	q.grantLease(lease, Lease{pool: pool, group: s.group, tenant: tenant})
	return s, true
}

// grantLease fills a lease that q.scheduled has counted. q.mu is held.
func (q *Queue) grantLease(lease *Lease, terms Lease) {
	*lease = terms
	lease.queue = q
	q.usage.addLocal(terms.group, terms.tenant, 1)
	q.scheduleReport()
}

// Release ends the lease. Call it before the request leaves its backend's load, or another tenant could take
// a reserved slot. A second call does nothing, nor does one on nil.
func (l *Lease) Release() {
	if l == nil || l.queue == nil {
		return
	}
	q := l.queue
	l.queue = nil
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.scheduled.AddHeld(l.group, l.tenant, -1, now)
	q.usage.addLocal(l.group, l.tenant, -1)
	if !l.waited && !q.hasWaiters(l.pool, now) {
		return // the next whole report will do
	}
	if node := q.lookupScheduler(l.pool); node != "" {
		q.reportLeases(node, l.group, l.tenant)
	}
}

// Reserves are the parts of one model's slots that are kept for tenants.
type Reserves = waitlist.Reserves

// SetReserves tells the queue which reserves a pool's requests must leave free. reserves returns a new slice,
// and follows the rules of [Room]. Call it before Enter.
func (q *Queue) SetReserves(reserves func(pool string) []Reserves) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.reservesOf = reserves
}

// reservesBeside returns a pool's reserves while so many admitted requests are not booked. q.mu is held, so
// no lease ends between the count of free slots and that of leases.
func (q *Queue) reservesBeside(pool string, unbooked int) []Reserves {
	all := q.reservesOf(pool)
	for i := range all {
		all[i].Free -= unbooked
	}
	return all
}

// hasFreeSlot reports whether an arrival waits only because its pool has reserves: a slot is free for it, or
// one of its tenant's reserve. A full queue must not refuse it. q.mu is held.
func (q *Queue) hasFreeSlot(e *entry) bool {
	for _, r := range q.reservesOf(e.pool) {
		wanted := q.scheduled.Held(e.listed.Group, e.Tenant) + q.local.CountOfTenant(e.Tenant)
		if wanted < r.Of(e.Tenant) || q.local.CountInPool(e.pool) < r.Free {
			return true
		}
	}
	return false
}
