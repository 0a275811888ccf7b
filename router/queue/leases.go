package queue

import (
	"maps"
	"slices"
	"time"

	"kvca/state/queuemsg"
)

const (
	// A node broadcasts its leases every reportEvery. A report that is not renewed ends after reportTTL.
	reportEvery = time.Second
	reportTTL   = 3 * time.Second
	// maxPeerUsages bounds the counts that are kept for peers. There is one count for each node, group and tenant, and
	// further counts are ignored.
	maxPeerUsages = 65536
)

// usageTable has each tenant's use of one group. Tenants with no leases and no waiters are omitted.
type usageTable map[string]queuemsg.TenantUsage

func (t usageTable) add(u queuemsg.TenantUsage) {
	u.Held += t[u.Tenant].Held
	u.Waiting += t[u.Tenant].Waiting
	if u.Held == 0 && u.Waiting == 0 {
		delete(t, u.Tenant)
	} else {
		t[u.Tenant] = u
	}
}

// groupTables has a usageTable for each group.
type groupTables map[string]usageTable

func (g groupTables) add(group string, u queuemsg.TenantUsage) {
	if g[group] == nil {
		g[group] = make(usageTable)
	}
	g[group].add(u)
	if len(g[group]) == 0 {
		delete(g, group)
	}
}

// leases counts the tenants' leases separately for each node. Queue.scheduler has the sums over all nodes. Queue.mu
// guards it.
type leases struct {
	queue     *Queue
	local     groupTables // only Held
	peers     map[peerGroup]*peerUsage
	peerCount int // the number of tenant entries in peers

	reported  []string // the groups of the last broadcast
	reporting bool     // a timer is set for report
}

// peerGroup names a group at a peer.
type peerGroup struct{ node, group string }

// peerUsage is what a peer has reported for a group, plus the peer's waiters that this node has admitted since.
type peerUsage struct {
	tenants usageTable
	updated time.Time
}

func (l *leases) addLocal(group, tenant string, units int) {
	l.local.add(group, queuemsg.TenantUsage{Tenant: tenant, Held: units})
}

// begin initializes a lease that the scheduler has already counted.
func (l *leases) begin(lease *Lease, terms Lease) {
	*lease = terms
	lease.queue = l.queue
	l.addLocal(terms.group, terms.tenant, terms.units)
	l.scheduleReport()
}

// addToPeer changes a peer's counts of a tenant.
func (l *leases) addToPeer(from peerGroup, change queuemsg.TenantUsage, now time.Time) {
	p := l.peers[from]
	if p == nil {
		p = &peerUsage{tenants: make(usageTable)}
		l.peers[from] = p
	}
	p.updated = now
	l.peerCount -= len(p.tenants)
	p.tenants.add(change)
	l.peerCount += len(p.tenants)
	if len(p.tenants) == 0 {
		delete(l.peers, from)
	}
}

// ofPeer returns a peer's table, which may be nil.
func (l *leases) ofPeer(from peerGroup) usageTable {
	if p := l.peers[from]; p != nil {
		return p.tenants
	}
	return nil
}

// handleUsage applies a peer's report. A Whole report lists all of the peer's tenants in the group, so the counts of
// unlisted tenants become 0. Any other report only corrects Held for the tenants that it lists.
func (l *leases) handleUsage(from peerGroup, report *queuemsg.Usage, now time.Time) {
	if report == nil {
		return
	}
	var unlisted usageTable
	if report.Whole {
		unlisted = maps.Clone(l.ofPeer(from))
	}
	for _, u := range report.Tenants {
		delete(unlisted, u.Tenant)
		if !report.Whole {
			u.Waiting = l.ofPeer(from)[u.Tenant].Waiting
		}
		l.setPeerUsage(from, u, now)
	}
	for tenant := range unlisted {
		l.setPeerUsage(from, queuemsg.TenantUsage{Tenant: tenant}, now)
	}
}

// setPeerUsage replaces a peer's counts of a tenant.
func (l *leases) setPeerUsage(from peerGroup, u queuemsg.TenantUsage, now time.Time) {
	was, known := l.ofPeer(from)[u.Tenant]
	if !known && l.peerCount >= maxPeerUsages {
		return
	}
	u.Held -= was.Held
	u.Waiting -= was.Waiting
	l.addToPeer(from, u, now)
	l.queue.scheduler.List.AddHeld(from.group, u.Tenant, u.Held, now)
	l.scheduleReport()
}

// dropPeerUsage deletes the reports for which ended returns true.
func (l *leases) dropPeerUsage(now time.Time, ended func(peerGroup, *peerUsage) bool) {
	for from, p := range l.peers {
		if ended(from, p) {
			l.handleUsage(from, &queuemsg.Usage{Whole: true}, now)
		}
	}
}

// reportLeases reports to a scheduler how many units a tenant's leases hold on this node.
func (l *leases) reportLeases(node, group, tenant string) {
	u := queuemsg.TenantUsage{Tenant: tenant, Held: min(l.local[group][tenant].Held, queuemsg.MaxRequests)}
	l.queue.cluster.peers.Send(node, &queuemsg.Message{Op: queuemsg.SlotUsage, Pool: group, Usage: &queuemsg.Usage{Tenants: []queuemsg.TenantUsage{u}}})
}

// scheduleReport makes report run within reportEvery, in a cluster.
func (l *leases) scheduleReport() {
	if l.queue.cluster.peers != nil && !l.reporting {
		l.reporting = true
		time.AfterFunc(reportEvery, l.report)
	}
}

// report broadcasts this node's use of each group, and deletes the reports of silent peers. It schedules itself again
// while any node has a lease.
func (l *leases) report() {
	now := time.Now()
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	l.dropPeerUsage(now, func(_ peerGroup, p *peerUsage) bool { return now.Sub(p.updated) >= reportTTL })
	tables := l.localUsage()
	emptied := slices.DeleteFunc(l.reported, func(group string) bool { return tables[group] != nil })
	l.reported = slices.Collect(maps.Keys(tables))
	for _, group := range slices.Concat(emptied, l.reported) {
		report := &queuemsg.Usage{Whole: true, Tenants: slices.Collect(maps.Values(tables[group]))}
		for i, u := range report.Tenants {
			report.Tenants[i].Held = min(u.Held, queuemsg.MaxRequests)
		}
		l.queue.cluster.peers.Broadcast(&queuemsg.Message{Op: queuemsg.SlotUsage, Pool: group, Usage: report})
	}
	l.reporting = false
	if len(tables)+len(l.peers) > 0 {
		l.scheduleReport()
	}
}

// localUsage returns this node's leases, and the waiters that will get one.
func (l *leases) localUsage() groupTables {
	tables := make(groupTables, len(l.local))
	for group, table := range l.local {
		tables[group] = maps.Clone(table)
	}
	for pool := range l.queue.local.Pools() {
		group := l.queue.fleet.Group(pool)
		// A waiter is Timed if it gets a lease.
		for _, e := range l.queue.local.Entries(pool) {
			if e.Timed {
				tables.add(group, queuemsg.TenantUsage{Tenant: e.Tenant, Waiting: 1})
			}
		}
	}
	return tables
}

// Lease is a tenant's use of capacity, from a request's admission to the end of its response. Fair shares are
// calculated from the duration of leases, and reserves from their size. The zero value holds nothing.
type Lease struct {
	queue               *Queue
	pool, group, tenant string
	part                string // see CountIn; "" for none
	units               int
	waited              bool // the request was queued, so its release is reported to the scheduler at once
}

// Resize changes the lease's number of units, which must be above 0. It does nothing on nil, or on a lease that holds
// nothing.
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

// CountIn also counts the lease under a second name, which stands for one model of its group. The reserves of the
// group's other models can then exclude the lease. Peers learn of that within a second. Call CountIn at most once. It
// does nothing on nil, or on a lease that holds nothing.
func (l *Lease) CountIn(part string) {
	if l == nil || l.queue == nil {
		return
	}
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	l.part = part
	l.addTo(part, l.units, time.Now())
}

// Release ends the lease. Call it before the request leaves its backend's load, or another tenant could take reserved
// capacity. It does nothing on nil, or when called a second time.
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
