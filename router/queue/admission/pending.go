package admission

import (
	"cmp"
	"slices"
	"time"

	"kvca/router/queue/room"
)

// GrantTimeout ends a pending grant whose booking is never reported. It must be longer than routing, which may wait for
// peers or for another copy of the prompt.
const GrantTimeout = time.Second

// claim is the capacity that a pending grant takes. It counts on only one of the granted engines. If it counted on all
// of them, a few pending requests would fill a large fleet.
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

// Pending tracks the requests that are admitted but not yet booked. A request shows in an engine's load only after the
// router has chosen that engine. Until then it is counted here, so that its capacity is not granted twice. The zero
// value is empty.
type Pending struct {
	grants []pendingGrant // the oldest first
	// These maps count the pending grants and the requests that were admitted without a wait. They have no entries with
	// the value 0.
	inPool, inGroup map[string]int
	// nextExpiry is no later than the earliest expiry of a grant, or zero if no grant expires.
	nextExpiry time.Time
	// freed has the keys of the engines on which claims have ended since the last call of Scheduler.Schedule.
	freed []uint64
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

// Count returns the pending requests of a pool, and of its whole group.
func (p *Pending) Count(pool, group string, now time.Time) (ofPool, ofGroup int) {
	p.expire(now)
	return p.inPool[pool], p.inGroup[group]
}

// Settle ends a waiter's pending grant. Call it once the request is booked, or never will be.
func (p *Pending) Settle(waiter WaiterID) {
	for i, g := range slices.Backward(p.grants) {
		if g.waiter == waiter {
			p.end(&g)
			p.grants = slices.Delete(p.grants, i, i+1)
			return
		}
	}
}

func (p *Pending) add(w *Waiter, group string, claims []claim, now time.Time) {
	g := pendingGrant{waiter: w.ID, pool: w.Pool, group: group, claims: claims}
	if !w.AlwaysSettles {
		g.expires = now.Add(GrantTimeout)
		p.nextExpiry = cmp.Or(p.nextExpiry, g.expires)
	}
	p.grants = append(p.grants, g)
	p.AddEntered(g.pool, g.group, 1)
}

// end releases the counts and claims of a grant. The caller removes the grant from the list.
func (p *Pending) end(g *pendingGrant) {
	p.AddEntered(g.pool, g.group, -1)
	for _, c := range g.claims {
		p.freed = append(p.freed, c.key)
	}
}

func (p *Pending) expire(now time.Time) {
	if p.nextExpiry.IsZero() || now.Before(p.nextExpiry) {
		return
	}
	p.nextExpiry = time.Time{}
	p.grants = slices.DeleteFunc(p.grants, func(g pendingGrant) bool {
		if g.expires.IsZero() || now.Before(g.expires) {
			p.nextExpiry = cmp.Or(p.nextExpiry, g.expires)
			return false
		}
		p.end(&g)
		return true
	})
}
