package router

import (
	"container/heap"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/ledger"
)

// An unstreamed answer does not show when its prefill ends. If its novel-block load stayed booked to the last token, a
// backend that only decodes would seem to have a queue of prompts. So under the cost policy that load is released when the
// prefill should be over, at the speed that answers have taught. Under AutoMaxActive that load keeps requests out, so it is
// released under any policy, at the speed of room.Learner.

// maxUnseenPrefills bounds the prefills that are timed. A further one stays booked until its answer comes.
const maxUnseenPrefills = 1 << 16

// unseenPrefills are the reservations whose prefill is expected to end. They stay until then even if their request ends first.
type unseenPrefills struct {
	count atomic.Int32 // of ends, to be read without the lock
	mu    sync.Mutex
	ends  prefillEnds
}

type prefillEnd struct {
	at     time.Duration
	id     ledger.ID
	booked *bookedPrefill // nil without AutoMaxActive
}

// prefillEnds is a heap, the earliest first.
type prefillEnds []prefillEnd

func (e prefillEnds) Len() int           { return len(e) }
func (e prefillEnds) Less(i, k int) bool { return e[i].at < e[k].at }
func (e prefillEnds) Swap(i, k int)      { e[i], e[k] = e[k], e[i] }
func (e *prefillEnds) Push(end any)      { *e = append(*e, end.(prefillEnd)) }

func (e *prefillEnds) Pop() any {
	last := (*e)[len(*e)-1]
	(*e)[len(*e)-1] = prefillEnd{}
	*e = (*e)[:len(*e)-1]
	return last
}

func (u *unseenPrefills) add(end prefillEnd) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.ends) < maxUnseenPrefills {
		heap.Push(&u.ends, end)
		u.count.Add(1)
	}
}

// popEnded returns a reservation whose prefill should have ended by now, if there is one.
func (u *unseenPrefills) popEnded(now time.Duration) (end prefillEnd, ok bool) {
	if u.count.Load() == 0 {
		return end, false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.ends) == 0 || u.ends[0].at > now {
		return end, false
	}
	u.count.Add(-1)
	return heap.Pop(&u.ends).(prefillEnd), true
}

// expectPrefillEnd times the prefill of an unstreamed request on the eligible backend i, which has so many bytes of CBR to
// compute, the request's included. Call it only if the request need not wait for a slot or for room.
func (q *selection) expectPrefillEnd(i int, m *model, bytes int64) {
	rate, learned := m.PrefillRate()
	if !learned || !q.priced() {
		return
	}
	seconds := float64(bytes) / rate * q.states[i].slowness
	q.router.prefills.add(prefillEnd{at: q.now + time.Duration(min(seconds, unstreamedMemory.Seconds())*float64(time.Second)), id: q.order.ID})
}

// EndDuePrefills gives back the load of the unstreamed answers' prefills that should be over. Run does that by itself.
func (r *Router) EndDuePrefills() {
	if r.prefills.count.Load() > 0 {
		r.releaseUnseenPrefills(r.now())
	}
}

// releaseUnseenPrefills gives back the novel-block load of the prefills that should be over.
func (r *Router) releaseUnseenPrefills(now time.Duration) {
	for end, ok := r.prefills.popEnded(now); ok; end, ok = r.prefills.popEnded(now) {
		r.endUnseenPrefill(end)
	}
}

func (r *Router) endUnseenPrefill(end prefillEnd) {
	if p := end.booked; p != nil {
		r.changeAccount(p.backend, p.id, func(a *roomAccount) { a.prefills.end(p) })
	}
	r.loads.Prefilled(end.id)
}
