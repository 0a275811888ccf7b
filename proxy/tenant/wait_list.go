package tenant

import (
	"math"
	"time"
)

const (
	classes = lowestClass + 1
	// maxEvictions bounds the waiters that one arrival can evict.
	maxEvictions = 8
)

// entry is one request that waits.
type entry struct {
	Waiter
	pool  string
	group string // of the pool, when the entry was scheduled
	since time.Time
	seq   uint64 // in the order of arrival
	// headStart moves it ahead within its flow; see HeadStart.
	headStart time.Duration

	tenantCount *int       // how many of its tenant wait
	queue       *fairQueue // where it waits, nil once it doesn't
	flow        *flow
	prev, next  *entry

	// The fields below belong to Queue. A local waiter has an id; if this node also schedules it,
	// scheduled points to its entry in that list, whose waiter points back. A remote waiter has the
	// name of its node and its id there.
	room      Room
	done      chan error
	id        uint64
	node      string
	scheduled *entry
	waiter    *entry
}

// goesBefore reports whether e is served before another waiter of the same flow.
func (e *entry) goesBefore(other *entry) bool {
	if lead := other.since.Sub(e.since) + e.headStart - other.headStart; lead != 0 {
		return lead > 0
	}
	return e.seq < other.seq
}

// waitList decides which waiter is next and which is evicted. It has no clock and is not safe for
// concurrent use.
type waitList struct {
	maxWaiting int
	maxBytes   int64
	aging      time.Duration // the wait after which an entry moves to class 0

	pools        map[string]*poolQueue // pools that have waiters
	tenants      map[string]*int       // how many wait, over all pools
	byClass      [classes]int          // how many wait, by the class they came with
	waiting      int
	bytes        int64
	seq          uint64
	nextDeadline time.Time // no deadline is earlier
	heads        []*flow   // scratch
}

// poolQueue holds the waiters of one pool.
type poolQueue struct {
	class         [classes]fairQueue
	waiting       int
	nextPromotion time.Time // no entry moves to class 0 before this
	group         string    // see Queue.SetGroups
}

// entries yields the pool's waiters, in no particular order.
func (l *poolQueue) entries(yield func(*entry) bool) {
	for c := range l.class {
		for _, f := range l.class[c].busy {
			for e := f.first; e != nil; e = e.next {
				if !yield(e) {
					return
				}
			}
		}
	}
}

func newWaitList(maxWaiting int, maxBytes int64, aging time.Duration) *waitList {
	return &waitList{
		maxWaiting: maxWaiting, maxBytes: maxBytes, aging: aging,
		pools: make(map[string]*poolQueue), tenants: make(map[string]*int),
	}
}

// countWaiters returns the number of waiters for the pool.
func (o *waitList) countWaiters(pool string) int {
	if l := o.pools[pool]; l != nil {
		return l.waiting
	}
	return 0
}

// add inserts e and returns the waiters evicted to make room. If e itself does not fit, ok is false
// and nothing changes.
func (o *waitList) add(e *entry) (out []*entry, ok bool) {
	if e.Bytes > o.maxBytes {
		return nil, false
	}
	o.seq++
	e.seq = o.seq
	o.insert(e)
	for o.waiting > o.maxWaiting || o.bytes > o.maxBytes {
		v := o.evictionVictim()
		if v == e || len(out) == maxEvictions {
			o.remove(e)
			for _, v := range out {
				o.insert(v)
			}
			return nil, false
		}
		o.remove(v)
		out = append(out, v)
	}
	return out, true
}

// evictionVictim returns the waiter to evict: in the lowest priority, the last of the tenant with the most
// waiters.
func (o *waitList) evictionVictim() (worst *entry) {
	class, most := -1, 0
	for _, l := range o.pools {
		for c := classes - 1; c >= max(class, 0); c-- {
			for _, f := range l.class[c].busy {
				n := *f.last.tenantCount
				if c > class || n > most || n == most && f.last.seq > worst.seq {
					class, most, worst = c, n, f.last
				}
			}
		}
	}
	return worst
}

// nextWaiter returns the pool's next waiter, or nil.
func (o *waitList) nextWaiter(pool string, now time.Time) *entry {
	l := o.pools[pool]
	if l == nil {
		return nil
	}
	o.promoteOld(l, now)
	for c := range l.class {
		if e := l.class[c].next(); e != nil {
			return e
		}
	}
	return nil
}

// promoteOld moves waiters that have waited long to class 0.
func (o *waitList) promoteOld(l *poolQueue, now time.Time) {
	if now.Before(l.nextPromotion) {
		return
	}
	l.nextPromotion = now.Add(o.aging)
	for c := 1; c < classes; c++ {
		t := &l.class[c]
		o.heads = append(o.heads[:0], t.busy...) // the heap changes below
		for _, f := range o.heads {
			for next := f.first; next != nil; {
				e := next
				next = e.next
				if now.Sub(e.since) < o.aging {
					l.nextPromotion = earlier(l.nextPromotion, e.since.Add(o.aging))
					continue
				}
				t.remove(e)
				l.class[0].insert(e)
			}
		}
	}
}

// popWaiter admits e and charges its tenant. It returns false if e no longer waits.
func (o *waitList) popWaiter(e *entry) bool {
	if e.queue == nil {
		return false
	}
	e.queue.charge(e)
	o.remove(e)
	return true
}

// drop removes e without charging its tenant. It returns false if e no longer waits.
func (o *waitList) drop(e *entry) bool {
	if e.queue == nil {
		return false
	}
	o.remove(e)
	return true
}

// expire removes and returns the waiters whose deadline has passed.
func (o *waitList) expire(now time.Time) (late []*entry) {
	if o.waiting == 0 || now.Before(o.nextDeadline) {
		return nil
	}
	o.nextDeadline = now.Add(math.MaxInt64)
	for _, l := range o.pools {
		for e := range l.entries {
			if !e.Deadline.After(now) {
				late = append(late, e)
			} else {
				o.nextDeadline = earlier(o.nextDeadline, e.Deadline)
			}
		}
	}
	for _, e := range late {
		o.remove(e)
	}
	return late
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func (o *waitList) insert(e *entry) {
	l := o.pools[e.pool]
	if l == nil {
		l = &poolQueue{group: e.group, nextPromotion: e.since.Add(o.aging)}
		o.pools[e.pool] = l
	}
	l.nextPromotion = earlier(l.nextPromotion, e.since.Add(o.aging))
	l.waiting++
	l.class[e.Class].insert(e)
	if o.waiting == 0 {
		o.nextDeadline = e.Deadline
	}
	o.nextDeadline = earlier(o.nextDeadline, e.Deadline)
	o.waiting++
	o.bytes += e.Bytes
	o.byClass[e.Class]++
	if e.tenantCount = o.tenants[e.Tenant]; e.tenantCount == nil {
		e.tenantCount = new(int)
		o.tenants[e.Tenant] = e.tenantCount
	}
	*e.tenantCount++
}

func (o *waitList) remove(e *entry) {
	e.queue.remove(e)
	o.waiting--
	o.bytes -= e.Bytes
	o.byClass[e.Class]--
	if *e.tenantCount--; *e.tenantCount == 0 {
		delete(o.tenants, e.Tenant)
	}
	l := o.pools[e.pool]
	if l.waiting--; l.waiting == 0 {
		delete(o.pools, e.pool) // this resets the tenants' shares, which matter only under contention
	}
}
