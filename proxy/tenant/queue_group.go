package tenant

import (
	"slices"
	"time"
)

// bookingTimeout is how long a request that has waited holds a slot without being booked. It must outlast routing,
// which may wait for a copy of the prompt and for peers. It ends a booking whose message is lost.
const bookingTimeout = time.Second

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
	entered map[string]int // by TryEnter
	// waited has when each admission after a wait expires, the oldest first. The request may be on another node.
	waited  map[string][]time.Time
	waiters uint64 // how many were ever admitted after a wait
}

func (c *admittedCounts) count(group string, now time.Time) int {
	return c.entered[group] + len(unexpired(c.waited[group], now))
}

// unexpired returns those of a sorted list of times that are after now.
func unexpired(times []time.Time, now time.Time) []time.Time {
	first := slices.IndexFunc(times, now.Before)
	if first < 0 {
		return nil
	}
	return times[first:]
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
	c.waited[group] = append(c.waited[group], now.Add(bookingTimeout))
}

// markBooked records that an admitted waiter shows in the load. It ends the latest admission, so that a lost one
// expires however many follow it.
func (c *admittedCounts) markBooked(group string) {
	times := c.waited[group]
	c.setWaited(group, times[:max(len(times)-1, 0)])
}

func (c *admittedCounts) removeExpired(now time.Time) {
	for group, times := range c.waited {
		c.setWaited(group, unexpired(times, now))
	}
}

func (c *admittedCounts) setWaited(group string, times []time.Time) {
	if len(times) == 0 {
		delete(c.waited, group)
	} else {
		c.waited[group] = times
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
