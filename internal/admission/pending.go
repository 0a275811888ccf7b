package admission

import (
	"slices"
	"time"

	"kvca/internal/room"
)

// GrantTimeout ends a pending grant whose booking is never reported. It must outlast routing, which may wait for a copy of the
// prompt and for peers.
const GrantTimeout = time.Second

// claim is the room that a pending grant takes. It counts on one engine, however many the router may choose from. On all of them,
// a few requests on their way would fill a large fleet.
type claim struct {
	slotsID
	need room.Need
	// isCertain says that the router has no other choice.
	isCertain bool
}

type pendingGrant struct {
	waiter      WaiterID
	pool, group string
	claims      []claim
	expires     time.Time // zero for never
}

// Pending has the requests that are admitted, but may not show in any load yet. The zero value has none.
type Pending struct {
	grants []pendingGrant // the oldest first
	// These count the requests that have entered without a wait, by name. They have no entries of 0.
	inPool, inGroup map[string]int
}

// AddEntered changes the number of requests that have entered a pool without a wait and are not booked yet.
func (p *Pending) AddEntered(pool, group string, n int) {
	if p.inPool == nil {
		p.inPool = make(map[string]int)
		p.inGroup = make(map[string]int)
	}
	addCount(p.inPool, pool, n)
	addCount(p.inGroup, group, n)
}

func addCount(counts map[string]int, name string, n int) {
	counts[name] += n
	if counts[name] == 0 {
		delete(counts, name)
	}
}

// Count returns the pending requests of a pool, and those of its group.
func (p *Pending) Count(pool, group string, now time.Time) (ofPool, ofGroup int) {
	p.expire(now)
	ofPool, ofGroup = p.inPool[pool], p.inGroup[group]
	for i := range p.grants {
		if p.grants[i].pool == pool {
			ofPool++
		}
		if p.grants[i].group == group {
			ofGroup++
		}
	}
	return ofPool, ofGroup
}

// Settle ends the grant of a waiter that shows in the load, or never will. Peers up to 0.6.0 give the number 0. That ends their
// latest grant in the pool, so that a lost one expires however many follow it.
func (p *Pending) Settle(pool string, waiter WaiterID) {
	for i, g := range slices.Backward(p.grants) {
		if g.waiter == waiter || waiter == (WaiterID{Node: g.waiter.Node}) && g.pool == pool && !g.expires.IsZero() {
			p.grants = slices.Delete(p.grants, i, i+1)
			return
		}
	}
}

func (p *Pending) add(w *Waiter, group string, claims []claim, now time.Time) {
	g := pendingGrant{waiter: w.ID, pool: w.Pool, group: group, claims: claims}
	if !w.AlwaysSettles {
		g.expires = now.Add(GrantTimeout)
	}
	p.grants = append(p.grants, g)
}

func (p *Pending) expire(now time.Time) {
	p.grants = slices.DeleteFunc(p.grants, func(g pendingGrant) bool { return !g.expires.IsZero() && !now.Before(g.expires) })
}
