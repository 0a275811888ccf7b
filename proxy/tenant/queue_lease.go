package tenant

import (
	"slices"
	"time"

	"kvca/internal/waitlist"
)

// Lease is a tenant's hold on a slot, from its admission to the end of its answer. Weights share the time of
// leases, and reserves count them. The zero value holds nothing.
type Lease struct {
	queue               *Queue
	pool, group, tenant string
	part                string // see CountIn; "" for none
	slots               int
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
	q.grantLease(lease, Lease{pool: pool, group: s.group, tenant: tenant, slots: 1})
	return s, true
}

// grantLease fills a lease that q.scheduled has counted. q.mu is held.
func (q *Queue) grantLease(lease *Lease, terms Lease) {
	*lease = terms
	lease.queue = q
	q.usage.addLocal(terms.group, terms.tenant, terms.slots)
	q.scheduleReport()
}

// add changes the number of the lease's slots. Queue.mu is held.
func (l *Lease) add(slots int, now time.Time) {
	l.slots += slots
	l.addTo(l.group, slots, now)
	if l.part != "" {
		l.addTo(l.part, slots, now)
	}
}

func (l *Lease) addTo(group string, slots int, now time.Time) {
	l.queue.scheduled.AddHeld(group, l.tenant, slots, now)
	l.queue.usage.addLocal(group, l.tenant, slots)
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
	l.addTo(part, l.slots, time.Now())
}

// Release ends the lease. Call it before the request leaves its backend's load, or another tenant could take
// a reserved slot. A second call does nothing, nor does one on nil.
func (l *Lease) Release() {
	if l == nil || l.queue == nil {
		return
	}
	q := l.queue
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	l.add(-l.slots, now)
	l.queue = nil
	if !l.waited && !q.hasWaiters(l.group, now) {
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

// SetReserveScopes tells the queue which pools have the same reserves: scope returns the same name for them. A step
// then asks for those only once. scope follows the rules of [Room]. Call it before Enter.
func (q *Queue) SetReserveScopes(scope func(pool string) string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.scopeOf = scope
}

// reservesBeside returns the pools' reserves for one step, while so many admitted requests are not booked. q.mu is held,
// so no lease ends between the count of free slots and that of leases.
func (q *Queue) reservesBeside(unbooked int) func(pool string) []Reserves {
	byScope := make(map[string][]Reserves)
	return func(pool string) []Reserves {
		scope := q.scopeOf(pool)
		all, known := byScope[scope]
		if known {
			return all
		}
		all = q.reservesOf(pool)
		for i := range all {
			all[i] = q.scheduled.SetApart(all[i])
			if !all[i].Nested || all[i].Pinned { // what those keep free must not shrink by requests that go elsewhere
				all[i].Unbooked = unbooked
			}
		}
		byScope[scope] = all
		return all
	}
}

// IsReserved reports whether all free slots of r are kept for tenants that do not use their reserves in the pool's group.
// Leases on other nodes count up to a second late.
func (q *Queue) IsReserved(pool string, r Reserves) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return r.Free <= q.scheduled.Kept(q.groupOf(pool), r)
}

// hasFreeSlot reports whether a slot is free for an arrival, or one of its tenant's reserve is due to it. A full queue
// must not refuse it. q.mu is held.
func (q *Queue) hasFreeSlot(e *entry, now time.Time) bool {
	room := e.room()
	if room > q.local.CountInPool(e.pool)+q.unbooked.ofPool.count(e.pool, now) {
		return true
	}
	ahead := q.local.CountOfTenant(e.Tenant)
	if room > 0 { // its tenant's waiters for other backends do not take that slot
		ahead = q.local.CountInFlow(e.pool, e.Tenant, e.Class)
	}
	wanted := q.scheduled.Held(e.listed.Group, e.Tenant) + ahead*e.slots()
	return slices.ContainsFunc(q.reservesOf(e.pool), func(r Reserves) bool { return q.scheduled.SetApart(r).Exceeds(e.Tenant, wanted) })
}
