package waitlist

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"time"
)

// maxEvictions bounds the waiters that one arrival can evict.
const maxEvictions = 8

// List holds the waiters of any number of pools. It is not safe for concurrent use.
type List struct {
	maxWaiting int
	maxBytes   int64
	maxWait    time.Duration

	pools        map[string]*pool // those that have waiters
	groups       map[string]*group
	tenants      map[string]*int // how many wait, over all pools
	byClass      [Classes]int    // how many wait
	waiting      int
	bounded      int   // those that are not Exempt
	bytes        int64 // of those
	seq          uint64
	nextDeadline time.Time // no deadline is earlier
}

// New returns a list for at most maxWaiting entries of maxBytes together. maxWait is the longest wait that
// the caller allows.
func New(maxWaiting int, maxBytes int64, maxWait time.Duration) *List {
	return &List{
		maxWaiting: maxWaiting, maxBytes: maxBytes, maxWait: maxWait,
		pools: make(map[string]*pool), groups: make(map[string]*group), tenants: make(map[string]*int),
	}
}

// SetMaxWait replaces the longest wait.
func (l *List) SetMaxWait(d time.Duration) { l.maxWait = d }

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
	if n := l.tenants[tenant]; n != nil {
		return *n
	}
	return 0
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
	l.seq++
	e.seq = l.seq
	l.insert(e, now)
	for l.bounded > l.maxWaiting || l.bytes > l.maxBytes {
		victim := l.evictionVictim()
		if victim == e || len(evicted) == maxEvictions {
			l.remove(e)
			for _, victim := range evicted {
				l.insert(victim, now)
			}
			return nil, false
		}
		l.remove(victim)
		evicted = append(evicted, victim)
	}
	return evicted, true
}

// evictionVictim returns the waiter to evict: in the last class, the last of the tenant with the most
// waiters.
func (l *List) evictionVictim() (worst *Entry) {
	class, most := -1, 0
	for _, p := range l.pools {
		for c := Classes - 1; c >= max(class, 0); c-- {
			for _, f := range p.class[c].busy {
				last, n := f.lastBounded(), *f.last.tenantCount
				if last != nil && (c > class || n > most || n == most && last.seq > worst.seq) {
					class, most, worst = c, n, last
				}
			}
		}
	}
	return worst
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
	if l.waiting == 0 || now.Before(l.nextDeadline) {
		return nil
	}
	l.nextDeadline = now.Add(math.MaxInt64)
	for _, p := range l.pools {
		for e := range p.entries {
			if !e.Deadline.After(now) {
				late = append(late, e)
			} else {
				l.nextDeadline = earlier(l.nextDeadline, e.Deadline)
			}
		}
	}
	for _, e := range late {
		l.remove(e)
	}
	return late
}

func (l *List) queueOf(e *Entry) *fairQueue { return &l.pools[e.Pool].class[e.Class] }

func (l *List) insert(e *Entry, now time.Time) {
	becomesOld := e.Since.Add(l.oldAfter())
	p := l.pools[e.Pool]
	if p == nil {
		p = &pool{name: e.Pool, nextPromotion: becomesOld, usualHold: firstHold, lastAdmission: now}
		l.pools[e.Pool] = p
		l.joinGroup(p, e.Group)
	}
	p.nextPromotion = earlier(p.nextPromotion, becomesOld)
	p.waiting++
	p.class[e.Class].insert(e, p.group.holdings[e.Tenant].slots, l.momentOf(p.group, now))
	if l.waiting == 0 {
		l.nextDeadline = e.Deadline
	}
	l.nextDeadline = earlier(l.nextDeadline, e.Deadline)
	l.waiting++
	if !e.Exempt {
		l.bounded++
		l.bytes += e.Bytes
	}
	l.byClass[e.Class]++
	if l.tenants[e.Tenant] == nil {
		l.tenants[e.Tenant] = new(int)
	}
	e.tenantCount = l.tenants[e.Tenant]
	*e.tenantCount++
}

func (l *List) remove(e *Entry) {
	l.queueOf(e).remove(e)
	l.waiting--
	if !e.Exempt {
		l.bounded--
		l.bytes -= e.Bytes
	}
	l.byClass[e.Class]--
	*e.tenantCount--
	if *e.tenantCount == 0 {
		delete(l.tenants, e.Tenant)
	}
	p := l.pools[e.Pool]
	p.waiting--
	if p.waiting == 0 {
		delete(l.pools, e.Pool)
		l.leaveGroup(p)
	}
}
