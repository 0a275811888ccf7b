package fleet

import (
	"container/heap"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ledger"
)

// BookedPrefill follows a request under AutoMaxActive from its booking to its first output. The lock of its backend's account
// guards it.
type BookedPrefill struct {
	ID ledger.ID
	// Pending is the number of its sequences, and 0 once its prefill counts as over.
	Pending int64
	// rank is the RankBit of the data-parallel rank on which it is pending, or 0.
	rank uint64
	// number is its place in the order of this node's bookings on the backend, from 1.
	number uint64
	// IsTimed says that a timer or the engine's counter may end its prefill ahead of its first output. Embeddings and the like
	// have none: their answer ends the prefill, and their engine's gauges would not correct a wrong timer.
	IsTimed bool
	// Deadline is that of room.Engine.Deadline, if it HasDeadline.
	Deadline            time.Duration
	HasDeadline, isLate bool
}

// bookedPrefills has this node's requests on one backend that have had no output. The zero value has none.
type bookedPrefills struct {
	all           map[*BookedPrefill]struct{}
	pending, late int64          // as in ledger.Memory
	byRank        map[uint64]int // the pending requests, by RankBit
	// These are the numbers of the last booking, and the highest that has had output.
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

// isOvertaken reports whether a later request has had output. So p waits in no queue: the engine has deferred it, or writes unseen.
func (b *bookedPrefills) isOvertaken(p *BookedPrefill) bool { return p.number < b.lastAnswered }

// RankBit is a rank's part of ledger.Memory.PrefillingRanks.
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

// end counts a prefill as over. Like remove, it does nothing the second time.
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

// An unstreamed answer does not show when its prefill ends. If its novel-block load stayed booked to the last token, a
// backend that only decodes would seem to have a queue of prompts. So under the cost policy that load is released when the
// prefill should be over, at the speed that answers have taught.
//
// Under AutoMaxActive that load keeps requests out, so it is released under any policy, at the speed of room.Learner. That holds for
// streams too, since a parser may hold their first output back, or the engine may defer them.

// maxPrefillTimers bounds the prefills that are timed. A further one stays booked until its answer comes.
const maxPrefillTimers = 1 << 16

// PrefillTimers are the reservations whose prefill is expected to end. They stay until then even if their request ends first.
type PrefillTimers struct {
	fleet *Fleet
	count atomic.Int32 // of ends, to be read without the lock
	mu    sync.Mutex
	ends  prefillEnds
}

// PrefillEnd is the time at which a reservation's prefill should be over.
type PrefillEnd struct {
	At time.Duration
	ID ledger.ID
	// These are nil without AutoMaxActive.
	Booked  *BookedPrefill
	Backend *Backend
}

// prefillEnds is a heap, the earliest first.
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

// Add has a reservation's novel-block load given back at a time.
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

// EndDueAt gives back the novel-block load of the prefills that should be over.
func (t *PrefillTimers) EndDueAt(now time.Duration) {
	for end, ok := t.popEnded(now); ok; end, ok = t.popEnded(now) {
		t.endPrefill(end)
	}
}

func (t *PrefillTimers) endPrefill(end PrefillEnd) {
	if p := end.Booked; p != nil {
		t.fleet.changeAccount(end.Backend, p.ID, func(a *Account) { a.prefills.end(p) })
	}
	t.fleet.tables.Loads.Prefilled(end.ID)
}

// endAllOn ends the timed prefills on b, ahead of their timers.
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
		t.endPrefill(PrefillEnd{ID: p.ID, Booked: p, Backend: b})
	}
}
