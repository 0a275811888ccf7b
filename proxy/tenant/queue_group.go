package tenant

import (
	"slices"
	"time"
)

// bookingTimeout is how long a peer's waiter, or one without Waiter.Slot, holds a slot without being booked. It must outlast
// routing, which may wait for a copy of the prompt and for peers. It ends a booking whose message is lost.
const bookingTimeout = time.Second

// SetGroups tells the queue which pools have backends in common: group returns the same name for all
// of them, on all nodes. The pools of a group have one scheduler, and take turns at their slots. group
// follows the rules of [Room]. Without the call each pool is its own group. Call it before Enter.
func (q *Queue) SetGroups(group func(pool string) string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.groupOf = group
}

// Slot is the room that a request was given, by TryEnter or after a wait. The zero value holds none.
type Slot struct {
	queue *Queue
	pool  string
	group string
	// fromPeer says that another node has admitted the request, and counts it.
	fromPeer bool
	isUrgent bool
}

// TryEnter admits a request without a wait, if the pool has room and no waiter on any node could take that. The
// slot counts against the room until it is released, so that requests which arrive together do not all
// take the same one. A pool with reserves admits no request this way: only its scheduler can keep them.
func (q *Queue) TryEnter(pool string, room Room) (s Slot, ok bool) {
	now := time.Now()
	q.mu.Lock()
	s = Slot{queue: q, pool: pool, group: q.groupOf(pool)}
	if len(q.reservesOf(pool)) > 0 || q.wouldOvertake(pool, s.group, now) {
		q.mu.Unlock()
		return Slot{}, false
	}
	taken := q.unbooked.ofGroup.count(s.group, now)
	q.unbooked.addEntered(pool, s.group, 1)
	q.mu.Unlock()
	if room() <= taken {
		s.Release()
		return Slot{}, false
	}
	return s, true
}

// hasWaiters reports whether any node has a waiter in the group. q.mu is held.
func (q *Queue) hasWaiters(group string, now time.Time) bool {
	return q.local.HasWaiters(group) || q.scheduled.HasWaiters(group) || q.remote.hasContended(group, now, func(string) bool { return true })
}

// wouldOvertake reports whether any node has a waiter in the pool, or one with room in another pool of its group. q.mu
// is held.
func (q *Queue) wouldOvertake(pool, group string, now time.Time) bool {
	if q.local.CountInPool(pool) > 0 || q.scheduled.CountInPool(pool) > 0 {
		return true
	}
	hasRoom := byOwner((*entry).hasRoom)
	if q.local.HasRoomForWaiter(group, now, hasRoom) {
		return true
	}
	if len(q.remote.remoteWaiters) > 0 && q.scheduled.HasRoomForWaiter(group, now, hasRoom) {
		return true
	}
	return q.remote.hasContended(group, now, func(other string) bool {
		if other == pool {
			return true
		}
		free, known := q.remote.room(other, 0, 0)
		return known && free > 0
	})
}

// Release reports that the request shows in the pool's load, or never will. A second call does nothing.
func (s *Slot) Release() {
	q := s.queue
	if q == nil {
		return
	}
	s.queue = nil
	if s.fromPeer {
		q.Booked(s.pool)
		return
	}
	q.mu.Lock()
	q.unbooked.addEntered(s.pool, s.group, -1)
	q.mu.Unlock()
	if q.active.Load() > 0 {
		q.wakeWaiters(s.pool)
	}
}

// unbookedCounts counts the admitted requests that may not show in any load yet.
type unbookedCounts struct {
	ofPool, ofGroup admittedCounts
	// largest has, by group, the largest waiter that was admitted since the group last had no unbooked request.
	largest map[string]largeRequest
}

func (u *unbookedCounts) addEntered(pool, group string, n int) {
	u.ofPool.addEntered(pool, n)
	u.ofGroup.addEntered(group, n)
}

func (u *unbookedCounts) addWaiter(pool, group string, now time.Time) {
	u.ofPool.addWaiter(pool, now)
	u.ofGroup.addWaiter(group, now)
}

func (u *unbookedCounts) markBooked(pool, group string) {
	u.ofPool.markBooked(pool)
	u.ofGroup.markBooked(group)
}

// admittedCounts counts unbooked requests by the name of a pool or a group. It has entries only while there are such
// requests.
type admittedCounts struct {
	entered map[string]int // that hold a Slot
	// waited has when each admission after a wait expires, the oldest first. The request may be on another node.
	waited map[string][]time.Time
}

func newAdmittedCounts() admittedCounts {
	return admittedCounts{entered: make(map[string]int), waited: make(map[string][]time.Time)}
}

func (c *admittedCounts) count(name string, now time.Time) int {
	return c.entered[name] + len(unexpired(c.waited[name], now))
}

// unexpired returns those of a sorted list of times that are after now.
func unexpired(times []time.Time, now time.Time) []time.Time {
	first := slices.IndexFunc(times, now.Before)
	if first < 0 {
		return nil
	}
	return times[first:]
}

func (c *admittedCounts) addEntered(name string, n int) {
	c.entered[name] += n
	if c.entered[name] == 0 {
		delete(c.entered, name)
	}
}

// addWaiter counts a waiter that has just been admitted.
func (c *admittedCounts) addWaiter(name string, now time.Time) {
	c.removeExpired(now)
	c.waited[name] = append(c.waited[name], now.Add(bookingTimeout))
}

// markBooked records that an admitted waiter shows in the load. It ends the latest admission, so that a lost one
// expires however many follow it.
func (c *admittedCounts) markBooked(name string) {
	times := c.waited[name]
	c.setWaited(name, times[:max(len(times)-1, 0)])
}

func (c *admittedCounts) removeExpired(now time.Time) {
	for name, times := range c.waited {
		c.setWaited(name, unexpired(times, now))
	}
}

func (c *admittedCounts) setWaited(name string, times []time.Time) {
	if len(times) == 0 {
		delete(c.waited, name)
	} else {
		c.waited[name] = times
	}
}

// regroup moves a pool's waiters to its group, which changes with the fleet, and returns that. q.mu is held.
func (q *Queue) regroup(pool string, now time.Time) string {
	group := q.groupOf(pool)
	q.local.Regroup(pool, group, now)
	q.scheduled.Regroup(pool, group, now)
	return group
}

// poolPerGroup regroups all pools, and returns one of each group. q.mu is held.
func (q *Queue) poolPerGroup(now time.Time) map[string]string {
	pools := make(map[string]string)
	for _, pool := range slices.AppendSeq(slices.Collect(q.local.Pools()), q.scheduled.Pools()) {
		pools[q.regroup(pool, now)] = pool
	}
	return pools
}
