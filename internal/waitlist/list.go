package waitlist

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"
)

// List holds the waiters of any number of pools. It is not safe for concurrent use.
type List struct {
	maxWaiting int
	maxBytes   int64
	maxWait    time.Duration

	pools   map[string]*pool // those that have waiters
	groups  map[string]*group
	byClass [Classes]int // how many wait
	waiting int
	bounded int   // those that are not Exempt
	bytes   int64 // of those
	seq     uint64

	deadlines heap[*Entry, byDeadline]
	young     heap[*Entry, byArrival] // the waiters that are not old
	backlogs  backlogs
}

// New returns a list for at most maxWaiting entries of maxBytes together. maxWait is the longest wait that
// the caller allows.
func New(maxWaiting int, maxBytes int64, maxWait time.Duration) *List {
	return &List{
		maxWaiting: maxWaiting, maxBytes: maxBytes, maxWait: maxWait,
		pools: make(map[string]*pool), groups: make(map[string]*group), backlogs: backlogs{tenants: make(map[string]*backlog)},
	}
}

// SetMaxWait replaces the longest wait.
func (l *List) SetMaxWait(d time.Duration) { l.maxWait = d }

// SetBounds replaces the bounds of New. A list that is beyond them keeps its entries, and does not grow.
func (l *List) SetBounds(maxWaiting int, maxBytes int64) {
	l.maxWaiting = maxWaiting
	l.maxBytes = maxBytes
}

// oldAfter is the wait after which a request is old.
func (l *List) oldAfter() time.Duration { return l.maxWait / 2 }

// Len returns the number of waiters in all pools.
func (l *List) Len() int { return l.waiting }

// CountInClass returns the number of waiters of a class, in all pools.
func (l *List) CountInClass(class int) int { return l.byClass[class] }

// CountInPool returns the number of waiters for a pool.
func (l *List) CountInPool(pool string) int {
	if p := l.pools[pool]; p != nil {
		return p.waiting
	}
	return 0
}

// CountOfTenant returns the number of a tenant's waiters, in all pools.
func (l *List) CountOfTenant(tenant string) int {
	if b := l.backlogs.tenants[tenant]; b != nil {
		return b.waiting
	}
	return 0
}

// CountInFlow returns the number of a tenant's waiters of a class in a pool.
func (l *List) CountInFlow(pool, tenant string, class int) int {
	p := l.pools[pool]
	if p == nil {
		return 0
	}
	if a := p.group.class[class].accounts[tenant]; a != nil && a.flows[p] != nil {
		return a.flows[p].waiting
	}
	return 0
}

// HasWaiters reports whether any pool of a group has waiters.
func (l *List) HasWaiters(group string) bool {
	g := l.groups[group]
	return g != nil && len(g.pools) > 0
}

// Pools yields the pools that have waiters, in no particular order.
func (l *List) Pools() iter.Seq[string] { return maps.Keys(l.pools) }

// Entries returns the waiters of a pool, in the order in which they were added.
func (l *List) Entries(pool string) []*Entry {
	p := l.pools[pool]
	if p == nil {
		return nil
	}
	return slices.SortedFunc(p.entries, func(a, b *Entry) int { return cmp.Compare(a.seq, b.seq) })
}

// Add inserts e and returns the waiters evicted to make room. If e itself does not fit, ok is false
// and the same entries wait as before.
func (l *List) Add(e *Entry, now time.Time) (evicted []*Entry, ok bool) {
	if e.Bytes > l.maxBytes && !e.Exempt {
		return nil, false
	}
	maxWaiting, maxBytes := max(l.maxWaiting, l.bounded), max(l.maxBytes, l.bytes)
	l.seq++
	e.seq = l.seq
	l.insert(e, e.Group, now)
	for l.bounded > maxWaiting || l.bytes > maxBytes {
		victim := l.backlogs.victim()
		if victim == e || len(evicted) == maxEvictions {
			l.remove(e)
			for _, victim := range evicted {
				l.insert(victim, victim.Group, now)
			}
			return nil, false
		}
		l.remove(victim)
		evicted = append(evicted, victim)
	}
	return evicted, true
}

// Drop removes e without charging its tenant. It returns false if e no longer waits.
func (l *List) Drop(e *Entry) bool {
	if !e.Waits() {
		return false
	}
	l.remove(e)
	return true
}

// Expire removes and returns the waiters whose deadline has passed.
func (l *List) Expire(now time.Time) (late []*Entry) {
	for len(l.deadlines) > 0 && !l.deadlines[0].Deadline.After(now) {
		late = append(late, l.deadlines[0])
		l.remove(l.deadlines[0])
	}
	return late
}

// promote marks the waiters that have waited for oldAfter as old.
func (l *List) promote(now time.Time) {
	for len(l.young) > 0 && now.Sub(l.young[0].Since) >= l.oldAfter() {
		e := l.young[0]
		l.young.remove(e)
		e.old = true
		e.reorder()
	}
}

// Park changes the parking of an entry that waits.
func (*List) Park(e *Entry, p Parking) {
	if e.parking != p {
		e.parking = p
		e.reorder()
	}
}

// insert makes e wait. A pool that has no waiters yet joins the group.
func (l *List) insert(e *Entry, group string, now time.Time) {
	p := l.pools[e.Pool]
	if p == nil {
		p = l.groupNamed(group).addPool(e.Pool)
		l.pools[e.Pool] = p
	}
	p.group.isSized = e.Units > 0
	p.insert(e, l.advance(p.group, now))
	l.deadlines.push(e)
	if !e.old {
		l.young.push(e)
	}
	l.backlogs.add(e)
	l.count(e, 1)
}

func (l *List) remove(e *Entry) {
	p := e.flow.pool
	p.remove(e)
	if p.waiting == 0 {
		delete(l.pools, e.Pool)
		p.group.removePool(p)
		l.forgetIfEmpty(p.group)
	}
	l.deadlines.remove(e)
	if !e.old {
		l.young.remove(e)
	}
	l.backlogs.remove(e)
	l.count(e, -1)
}

// count adds e to the list's counts n times.
func (l *List) count(e *Entry, n int) {
	l.waiting += n
	l.byClass[e.Class] += n
	if !e.Exempt {
		l.bounded += n
		l.bytes += int64(n) * e.Bytes
	}
}

// IsHalfFull reports whether a further entry of so many bytes would take the list beyond half of a bound.
func (l *List) IsHalfFull(bytes int64) bool {
	return l.bounded+1 > l.maxWaiting/2 || l.bytes+bytes > l.maxBytes/2
}
