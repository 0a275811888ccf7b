package fleet

import (
	"container/heap"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ledger"
)

// BookedPrefill tracks a request under AutoMaxActive from its booking to its first output. The lock of its backend's
// account guards it.
type BookedPrefill struct {
	ID ledger.ID
	// Pending is the number of the request's sequences, or 0 once its prefill counts as finished.
	Pending int64
	// rank is the RankBit of the data-parallel rank that computes the prompt, or 0.
	rank uint64
	// number is the request's position among this node's bookings on the backend, starting at 1.
	number uint64
	// IsTimed says that a timer or the engine's counter may end the prefill before the first output. That is false for
	// embeddings and the like: their response ends the prefill, and their engine's gauges could not correct a wrong
	// timer.
	IsTimed bool
	// Deadline is the result of room.Engine.Deadline. It is valid only if HasDeadline is true.
	Deadline            time.Duration
	HasDeadline, isLate bool
}

// bookedPrefills has this node's requests on one backend that have had no output yet. The zero value is empty.
type bookedPrefills struct {
	all           map[*BookedPrefill]struct{}
	pending, late int64          // as in ledger.Memory
	byRank        map[uint64]int // the pending requests, by RankBit
	// lastBooked is the number of the latest booking, and lastAnswered is the highest number that has had output.
	lastBooked, lastAnswered uint64
}

func (b *bookedPrefills) add(p *BookedPrefill) {
	if b.all == nil {
		b.all = make(map[*BookedPrefill]struct{})
		b.byRank = make(map[uint64]int)
	}
	b.all[p] = struct{}{}
	b.pending += p.Pending
	b.lastBooked++
	p.number = b.lastBooked
}

// addOutput removes a request at its first output.
func (b *bookedPrefills) addOutput(p *BookedPrefill) {
	b.lastAnswered = max(b.lastAnswered, p.number)
	b.remove(p)
}

// isOvertaken reports whether a later request has had output. Then p is not waiting in the engine's queue. Instead the
// engine has deferred it, or its output is hidden.
func (b *bookedPrefills) isOvertaken(p *BookedPrefill) bool { return p.number < b.lastAnswered }

// RankBit returns a rank's bit in ledger.Memory.PrefillingRanks.
func RankBit(rank int) uint64 { return 1 << (rank % 64) }

func (b *bookedPrefills) setRank(p *BookedPrefill, rank int) {
	if p.Pending > 0 {
		p.rank = RankBit(rank)
		b.byRank[p.rank]++
	}
}

// ranks returns ledger.Memory.PrefillingRanks.
func (b *bookedPrefills) ranks() (bits uint64) {
	for bit, requests := range b.byRank {
		if requests > 0 {
			bits |= bit
		}
	}
	return bits
}

// end counts a prefill as finished. Like remove, it does nothing when called a second time.
func (b *bookedPrefills) end(p *BookedPrefill) {
	b.pending -= p.Pending
	p.Pending = 0
	if p.rank != 0 {
		b.byRank[p.rank]--
		p.rank = 0
	}
}

func (b *bookedPrefills) remove(p *BookedPrefill) {
	b.end(p)
	b.setLate(p, false)
	delete(b.all, p)
}

func (b *bookedPrefills) setLate(p *BookedPrefill, isLate bool) {
	if p.isLate {
		b.late--
	}
	p.isLate = isLate
	if isLate {
		b.late++
	}
}

// Under AutoMaxActive, booked prefill keeps other requests out, and a non-streaming response does not show when its
// prefill ends. So a timer releases that load when the prefill should be finished, at the speed of room.Learner. The
// timers run for streams too, because a parser may buffer a stream's first output, or the engine may defer the request.

// maxPrefillTimers bounds the number of timers. A further prefill stays booked until its response begins.
const maxPrefillTimers = 1 << 16

// PrefillTimers has the times at which prefills are expected to end. A timer stays until it is due, even if its request
// ends first.
type PrefillTimers struct {
	fleet *Fleet
	count atomic.Int32 // len(ends), for reading without the lock
	mu    sync.Mutex
	ends  prefillEnds
}

// PrefillEnd is the time at which a reservation's prefill should be finished.
type PrefillEnd struct {
	At      time.Duration
	Booked  *BookedPrefill
	Backend *Backend
}

// prefillEnds is a min-heap by time.
type prefillEnds []PrefillEnd

func (e prefillEnds) Len() int { return len(e) }

func (e prefillEnds) Less(i, k int) bool { return e[i].At < e[k].At }

func (e prefillEnds) Swap(i, k int) { e[i], e[k] = e[k], e[i] }

func (e *prefillEnds) Push(end any) { *e = append(*e, end.(PrefillEnd)) }

func (e *prefillEnds) Pop() any {
	last := (*e)[len(*e)-1]
	(*e)[len(*e)-1] = PrefillEnd{}
	*e = (*e)[:len(*e)-1]
	return last
}

// Add sets a timer that releases a reservation's prefill load.
func (t *PrefillTimers) Add(end PrefillEnd) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.ends) < maxPrefillTimers {
		heap.Push(&t.ends, end)
		t.count.Add(1)
	}
}

// popEnded returns a reservation whose prefill should have ended by now, if there is one.
func (t *PrefillTimers) popEnded(now time.Duration) (end PrefillEnd, ok bool) {
	if t.count.Load() == 0 {
		return end, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.ends) == 0 || t.ends[0].At > now {
		return end, false
	}
	t.count.Add(-1)
	return heap.Pop(&t.ends).(PrefillEnd), true
}

// EndDue is EndDueAt for a caller that has not read the clock.
func (t *PrefillTimers) EndDue() {
	if t.count.Load() > 0 {
		t.EndDueAt(t.fleet.tables.Now())
	}
}

// EndDueAt releases the prefill load of the reservations whose timers are due.
func (t *PrefillTimers) EndDueAt(now time.Duration) {
	for end, ok := t.popEnded(now); ok; end, ok = t.popEnded(now) {
		t.endPrefill(end)
	}
}

func (t *PrefillTimers) endPrefill(end PrefillEnd) {
	p := end.Booked
	t.fleet.changeAccount(end.Backend, p.ID, func(a *Account) { a.prefills.end(p) })
	t.fleet.tables.Loads.Prefilled(p.ID)
}

// endAllOn ends all timed prefills on b before their timers are due.
func (t *PrefillTimers) endAllOn(b *Backend) {
	var ended []*BookedPrefill
	a := &b.capacity.account
	a.mu.Lock()
	for p := range a.prefills.all {
		if p.IsTimed && p.Pending > 0 {
			ended = append(ended, p)
		}
	}
	a.mu.Unlock()
	for _, p := range ended {
		t.endPrefill(PrefillEnd{Booked: p, Backend: b})
	}
}
