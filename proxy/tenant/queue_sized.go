package tenant

import (
	"time"

	"kvca/internal/room"
	"kvca/state/queuemsg"
)

// SetRoomForNeed gives the queue the room of the waiters that have Units, in place of their own [Room], whose rules it
// follows. Call it before Enter.
func (q *Queue) SetRoomForNeed(roomFor func(pool string, n room.Need) int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.roomForNeed = roomFor
}

// sizeRoom makes the room of a waiter with Units depend on its need. q.mu is held.
func (q *Queue) sizeRoom(e *entry) {
	if e.Units == 0 || q.roomForNeed == nil {
		return
	}
	e.room = func() int {
		if e.scheduled.IsUrgent() {
			return q.roomForNeed(e.pool, e.Need.Urgent())
		}
		return q.roomForNeed(e.pool, e.Need)
	}
}

// slots is how many the request's lease holds.
func (w *Waiter) slots() int { return max(w.Units, 1) }

func (w *Waiter) needMessage() queuemsg.Need {
	return queuemsg.Need{Units: w.Units, Prompt: w.Need.Prompt, Answer: w.Need.Answer, Prefill: w.Need.Prefill, Sequences: w.Need.Sequences, Rank: uint8(w.Need.Rank)}
}

func (w *Waiter) setNeed(m queuemsg.Need) {
	w.Units = m.Units
	w.Need = room.Need{Prompt: m.Prompt, Answer: m.Answer, Prefill: m.Prefill, Sequences: m.Sequences, Rank: room.Rank(m.Rank)}
}

// IsUrgent reports whether the request was admitted with room.Need.Urgent, and must be booked so.
func (s *Slot) IsUrgent() bool { return s.isUrgent }

// Resize makes a lease hold so many slots, above 0. It does nothing on nil, or on a lease that holds nothing.
func (l *Lease) Resize(slots int) {
	if l == nil || l.queue == nil || slots == l.slots {
		return
	}
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	l.add(slots-l.slots, time.Now())
}

// minLargeUnits is the share of an engine from which a request keeps smaller ones back until it is booked.
const minLargeUnits = room.Units / 10

// largeRequest is an admitted waiter that may still be on its way, perhaps on another node. The zero value is none.
type largeRequest struct{ units, class int }

// keepsBack reports whether a waiter must wait for that booking. Unbooked requests count as ones of the waiter's own size, so a
// small one could else book first, and take the large one's room each time.
func (l largeRequest) keepsBack(w *Waiter) bool { return 2*w.Units < l.units && w.Class >= l.class }

// noteSize records an admitted waiter's size.
func (u *unbookedCounts) noteSize(group string, w *Waiter) {
	if w.Units < minLargeUnits || w.Units <= u.largest[group].units {
		return
	}
	if u.largest == nil {
		u.largest = make(map[string]largeRequest)
	}
	u.largest[group] = largeRequest{w.Units, w.Class}
}
