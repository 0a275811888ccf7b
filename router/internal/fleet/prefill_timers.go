package fleet

import (
	"container/heap"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ledger"
)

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
