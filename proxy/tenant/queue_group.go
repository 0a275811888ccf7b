package tenant

import (
	"slices"
	"time"
)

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
	// scheduler is the other node that has admitted the request, and counts it under waiterID. It is "" for this node.
	scheduler string
	waiterID  uint64
	isUrgent  bool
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
	q.mu.Lock()
	if s.scheduler != "" {
		q.reportBooking(s.scheduler, s.pool, s.waiterID)
		q.mu.Unlock()
		return
	}
	q.unbooked.addEntered(s.pool, s.group, -1)
	q.mu.Unlock()
	if q.active.Load() > 0 {
		q.wakeWaiters(s.pool)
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
