package tenant

import (
	"maps"
	"slices"
	"time"

	"kvca/state/queuemsg"
)

const (
	// A node broadcasts its use of the slots every reportEvery. A report that is not renewed ends after reportTTL.
	reportEvery = time.Second
	reportTTL   = 3 * time.Second
	// maxPeerUsages bounds the counts that are kept for peers, one for each node, group and tenant. Further ones
	// are ignored.
	maxPeerUsages = 65536
)

// TenantUsage counts a tenant's requests that hold a slot, and those that wait for one.
type TenantUsage = queuemsg.TenantUsage

// usageTable has the use of one group by tenant. Tenants that have nothing are left out.
type usageTable map[string]TenantUsage

func (t usageTable) add(u TenantUsage) {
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

func (g groupTables) add(group string, u TenantUsage) {
	if g[group] == nil {
		g[group] = make(usageTable)
	}
	g[group].add(u)
	if len(g[group]) == 0 {
		delete(g, group)
	}
}

// slotUsage is each node's part of the leases, whose sums Queue.scheduled has. Queue.mu guards it.
type slotUsage struct {
	local     groupTables // only Held
	peers     map[peerGroup]*peerUsage
	peerCount int // of tenants, in all of peers

	reported  []string // the groups of the last broadcast
	reporting bool     // a timer is set for Queue.report
}

// peerGroup names a group at a peer.
type peerGroup struct{ node, group string }

// peerUsage is what a peer has reported of a group, and what this node has admitted there since.
type peerUsage struct {
	tenants usageTable
	updated time.Time
}

func newSlotUsage() slotUsage {
	return slotUsage{local: make(groupTables), peers: make(map[peerGroup]*peerUsage)}
}

func (u *slotUsage) addLocal(group, tenant string, leases int) {
	u.local.add(group, TenantUsage{Tenant: tenant, Held: leases})
}

// addToPeer changes a peer's counts of a tenant.
func (u *slotUsage) addToPeer(from peerGroup, change TenantUsage, now time.Time) {
	p := u.peers[from]
	if p == nil {
		p = &peerUsage{tenants: make(usageTable)}
		u.peers[from] = p
	}
	p.updated = now
	u.peerCount -= len(p.tenants)
	p.tenants.add(change)
	u.peerCount += len(p.tenants)
	if len(p.tenants) == 0 {
		delete(u.peers, from)
	}
}

// ofPeer returns a peer's table, which may be nil.
func (u *slotUsage) ofPeer(from peerGroup) usageTable {
	if p := u.peers[from]; p != nil {
		return p.tenants
	}
	return nil
}

// handleUsage applies a peer's report. q.mu is held.
func (q *Queue) handleUsage(from peerGroup, report *queuemsg.Usage, now time.Time) {
	if report == nil {
		return
	}
	var unlisted usageTable
	if report.Whole {
		unlisted = maps.Clone(q.usage.ofPeer(from))
	}
	for _, u := range report.Tenants {
		delete(unlisted, u.Tenant)
		if !report.Whole {
			u.Waiting = q.usage.ofPeer(from)[u.Tenant].Waiting
		}
		q.setPeerUsage(from, u, now)
	}
	for tenant := range unlisted {
		q.setPeerUsage(from, TenantUsage{Tenant: tenant}, now)
	}
}

// setPeerUsage replaces a peer's counts of a tenant. q.mu is held.
func (q *Queue) setPeerUsage(from peerGroup, u TenantUsage, now time.Time) {
	was, known := q.usage.ofPeer(from)[u.Tenant]
	if !known && q.usage.peerCount >= maxPeerUsages {
		return
	}
	u.Held -= was.Held
	u.Waiting -= was.Waiting
	q.usage.addToPeer(from, u, now)
	q.scheduled.AddHeld(from.group, u.Tenant, u.Held, now)
	q.scheduleReport()
}

// dropPeerUsage forgets the reports that have ended. q.mu is held.
func (q *Queue) dropPeerUsage(now time.Time, ended func(peerGroup, *peerUsage) bool) {
	for from, p := range q.usage.peers {
		if ended(from, p) {
			q.handleUsage(from, &queuemsg.Usage{Whole: true}, now)
		}
	}
}

// reportLeases tells a scheduler how many leases a tenant has on this node. q.mu is held.
func (q *Queue) reportLeases(node, group, tenant string) {
	u := TenantUsage{Tenant: tenant, Held: min(q.usage.local[group][tenant].Held, queuemsg.MaxRequests)}
	q.remote.peers.Send(node, &queuemsg.Message{Op: queuemsg.SlotUsage, Pool: group, Usage: &queuemsg.Usage{Tenants: []TenantUsage{u}}})
}

// scheduleReport makes report run within reportEvery, in a cluster. q.mu is held.
func (q *Queue) scheduleReport() {
	if q.remote.peers != nil && !q.usage.reporting {
		q.usage.reporting = true
		time.AfterFunc(reportEvery, q.report)
	}
}

// report broadcasts this node's use of each group, and forgets the reports of silent peers. It runs again
// while any node uses a slot.
func (q *Queue) report() {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dropPeerUsage(now, func(_ peerGroup, p *peerUsage) bool { return now.Sub(p.updated) >= reportTTL })
	tables := q.localUsage()
	emptied := slices.DeleteFunc(q.usage.reported, func(group string) bool { return tables[group] != nil })
	q.usage.reported = slices.Collect(maps.Keys(tables))
	for _, group := range slices.Concat(emptied, q.usage.reported) {
		report := &queuemsg.Usage{Whole: true, Tenants: slices.Collect(maps.Values(tables[group]))}
		for i, u := range report.Tenants {
			report.Tenants[i].Held = min(u.Held, queuemsg.MaxRequests)
		}
		q.remote.peers.Broadcast(&queuemsg.Message{Op: queuemsg.SlotUsage, Pool: group, Usage: report})
	}
	q.usage.reporting = false
	if len(tables)+len(q.usage.peers) > 0 {
		q.scheduleReport()
	}
}

// localUsage returns this node's leases, and the waiters that will have one. q.mu is held.
func (q *Queue) localUsage() groupTables {
	tables := make(groupTables, len(q.usage.local))
	for group, table := range q.usage.local {
		tables[group] = maps.Clone(table)
	}
	for pool := range q.local.Pools() {
		group := q.groupOf(pool)
		for _, e := range q.local.Entries(pool) {
			if e.Timed {
				tables.add(group, TenantUsage{Tenant: e.Tenant, Waiting: 1})
			}
		}
	}
	return tables
}

// Usage returns the tenants' leases and waiters on all nodes, by group and in no order. The peers' part is up to
// a second old.
func (q *Queue) Usage() map[string][]TenantUsage {
	q.mu.Lock()
	defer q.mu.Unlock()
	tables := q.localUsage()
	for from, p := range q.usage.peers {
		for _, u := range p.tenants {
			tables.add(from.group, u)
		}
	}
	usage := make(map[string][]TenantUsage, len(tables))
	for group, table := range tables {
		usage[group] = slices.Collect(maps.Values(table))
	}
	return usage
}
