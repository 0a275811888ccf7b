package tenant

import "time"

// bookingTimeout is how long a request that has waited holds a slot without being booked.
const bookingTimeout = 100 * time.Millisecond

// SetGroups tells the queue which pools have backends in common: group returns the same name for all
// of them, on all nodes. The pools of a group have one scheduler, and take turns at their slots. group
// follows the rules of [Room]. Without the call each pool is its own group. Call it before Enter.
func (q *Queue) SetGroups(group func(pool string) string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.groupOf = group
}

// Slot is the room that TryEnter has given to a request. The zero value holds none.
type Slot struct {
	queue *Queue
	pool  string
	group string
}

// TryEnter admits a request without a wait, if the pool has room and no node has waiters for it. The
// slot counts against the room until it is released, so that requests which arrive together do not all
// take the same one. A pool with reserves admits no request this way: only its scheduler can keep them.
func (q *Queue) TryEnter(pool string, room Room) (s Slot, ok bool) {
	now := time.Now()
	q.mu.Lock()
	if q.hasWaiters(pool, now) || len(q.reservesOf(pool)) > 0 {
		q.mu.Unlock()
		return Slot{}, false
	}
	s = Slot{queue: q, pool: pool, group: q.groupOf(pool)}
	taken := q.admitted.count(s.group, now)
	q.admitted.entered[s.group]++
	q.mu.Unlock()
	if room() <= taken {
		s.Release()
		return Slot{}, false
	}
	return s, true
}

// Release reports that the request shows in the pool's load, or never will. A second call does nothing.
func (s *Slot) Release() {
	q := s.queue
	if q == nil {
		return
	}
	s.queue = nil
	q.mu.Lock()
	q.admitted.release(s.group)
	q.mu.Unlock()
	if q.active.Load() > 0 {
		q.wakeWaiters(s.pool)
	}
}

// admittedCounts counts, by group, the admitted requests that may not show in any load yet. It has
// entries only while there are such requests.
type admittedCounts struct {
	entered map[string]int      // by TryEnter
	waited  map[string]unbooked // after a wait, perhaps on another node, whose message may be lost
	waiters uint64              // how many were ever admitted after a wait
}

// unbooked counts requests that have waited, and for which Booked has not been called.
type unbooked struct {
	requests int
	expires  time.Time
}

func (c *admittedCounts) count(group string, now time.Time) int {
	if u := c.waited[group]; now.Before(u.expires) {
		return c.entered[group] + u.requests
	}
	return c.entered[group]
}

func (c *admittedCounts) release(group string) {
	c.entered[group]--
	if c.entered[group] == 0 {
		delete(c.entered, group)
	}
}

// addWaiter counts a waiter that has just been admitted.
func (c *admittedCounts) addWaiter(group string, now time.Time) {
	c.removeExpired(now)
	c.waiters++
	c.waited[group] = unbooked{c.waited[group].requests + 1, now.Add(bookingTimeout)}
}

// markBooked records that an admitted waiter shows in the load.
func (c *admittedCounts) markBooked(group string) {
	u := c.waited[group]
	u.requests--
	if u.requests > 0 {
		c.waited[group] = u
	} else {
		delete(c.waited, group)
	}
}

func (c *admittedCounts) removeExpired(now time.Time) {
	for group, u := range c.waited {
		if !now.Before(u.expires) {
			delete(c.waited, group)
		}
	}
}

// poolPerGroup returns one scheduled pool of each group. q.mu is held.
func (q *Queue) poolPerGroup(now time.Time) map[string]string {
	pools := make(map[string]string)
	for pool := range q.scheduled.Pools() {
		group := q.groupOf(pool)
		q.scheduled.Regroup(pool, group, now)
		pools[group] = pool
	}
	return pools
}
