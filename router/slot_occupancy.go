package router

import (
	"sync"
	"time"

	"kvca/state/session"
)

// answerTokens is the room that a request is expected to need in a context beyond its prompt.
const answerTokens = 256

// occupancy is what this node has put into the slots of one backend.
type occupancy struct {
	mu              sync.Mutex
	requests, bytes int64  // that are not over; bytes of CBR
	root            uint64 // of the last prompt
	copies          int64  // slots that hold its prefix: the most requests that ran at once with it
}

// slotUse is a ticket's part in an occupancy. The zero value is none.
type slotUse struct {
	taken        bool
	conversation session.Key
	overwrite    overwrite
}

// occupySlot books the request on the slots of the eligible backend i.
func (q *selection) occupySlot(t *Ticket, i int) {
	use := &t.expectation.slot
	use.taken = true
	if q.slotView.known && q.slotView.home == i {
		use.overwrite = q.slotView.overwrite
	}
	sideRequest := q.req.inSession() && t.session == 0
	if key := q.req.conversation(); key != 0 && !sideRequest {
		use.conversation = key
		t.recordTurn(key, t.bytes, q.now)
	}
	o := &t.Backend.capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requests++
	o.bytes += t.bytes
	o.copies = max(o.copies, q.states[i].active+1)
	if o.root != q.req.root() {
		o.root = q.req.root()
		o.copies = 1
	}
}

// leaveSlot undoes occupySlot. From then on another prompt can overwrite this one.
func (t *Ticket) leaveSlot(now time.Duration) {
	use := &t.expectation.slot
	if !use.taken {
		return
	}
	if t.begun && use.conversation != 0 {
		t.recordTurn(use.conversation, t.bytes, now)
	}
	o := &t.Backend.capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requests--
	o.bytes -= t.bytes
}

// prefixIsBusy reports whether the eligible backend i would give the request a slot without its
// prefix. A full backend does not: the request waits for a slot that has it.
func (q *selection) prefixIsBusy(i int) bool {
	active := q.states[i].active
	if active == 0 || active >= int64(q.states[i].slots) {
		return false
	}
	o := &q.eligible[i].capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	return (o.root == q.req.root() || o.copies == 0) && active >= o.copies
}

// overfills reports whether the request would exceed the context that the slots of the eligible
// backend i share. Requests that this node did not route are taken to be as long as this one.
func (q *selection) overfills(i int, m *model) bool {
	b := q.eligible[i]
	context := b.described().SharedContext.Value
	requests := q.states[i].active + 1
	if context == 0 || requests == 1 {
		return false
	}
	o := &b.capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	bytes := o.bytes + max(requests-o.requests, 1)*q.req.Bytes
	each := float64(bytes)/float64(requests)/m.BytesPerToken() + answerTokens
	return each*float64(min(requests, int64(q.states[i].slots))) > float64(context)
}
