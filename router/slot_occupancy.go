package router

import (
	"sync"
	"time"

	"kvca/router/internal/estimate"
	"kvca/state/session"
)

// answerTokens is the room that a request is expected to need in a context beyond its prompt.
const answerTokens = 256

// occupancy is what this node has put into the slots of one backend.
type occupancy struct {
	mu              sync.Mutex
	requests, bytes int64 // that are not over; bytes of CBR
	// saved is how often an answer had cached what none of prompts held.
	saved   estimate.Mean
	prompts slotPrompts
}

// slotUse is a ticket's part in an occupancy. The zero value is none.
type slotUse struct {
	taken        bool
	slot         *slotPrompt // nil while the request waits for one
	conversation session.Key
	// evicted is what the block map had of the prompt, and none of the slots that this node knows of.
	evicted   overwrite
	overwrite overwrite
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
	blockSize := int64(q.router.cfg.BlockSize)
	use.evicted = overwrite{byLackOfSlots, int64(o.prompts.match(q.req.Chain).blocks) * blockSize, int64(q.walk.Matched(t.Backend.Slot)) * blockSize}
	use.slot = o.prompts.take(q.req.Chain, int(q.states[i].slots))
}

// enterSlot gives a slot to a request that has waited for one, as its answer begins.
func (t *Ticket) enterSlot() {
	use := &t.expectation.slot
	if !use.taken || use.slot != nil {
		return
	}
	o := &t.Backend.capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	var chain []uint64
	if t.cacheable { // else the chain is Spent
		chain = t.chain
	}
	use.slot = o.prompts.take(chain, int(t.Backend.slots.Load()))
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
	if use.slot != nil {
		o.prompts.release(use.slot)
	}
}

// learnSaved learns from an answer that had so many bytes of CBR cached whether overwritten prompts survive.
func (t *Ticket) learnSaved(cached int64) {
	use := &t.expectation.slot
	use.overwrite.learn(&t.model.survival[use.overwrite.cause], cached)
	use.evicted.learn(&t.Backend.capacity.occupancy.saved, cached)
}

// savesPrompts reports whether the backend keeps prompts beside its slots, as it tells or as its answers show.
func (b *Backend) savesPrompts() bool {
	return b.described().SavesSlots || b.capacity.occupancy.saved.With(0, 1) > 0.5
}

// heldInSlots is how many of the bytes that the block map believes in would be in the slot that the eligible backend i gives
// the request. The map forgets no overwritten prompt, and does not know which slots are busy. isShared says that those bytes
// are no conversation's own, so that any running request may have their slot. Only this node's requests count as
// occupying one: which prefix a peer's request has is unknown, and a hit that is given up overwrites a slot elsewhere.
func (q *selection) heldInSlots(i int, isShared bool) int64 {
	f, b := &q.states[i], q.eligible[i]
	if q.held[i] < int64(q.router.cfg.BlockSize) {
		return q.held[i]
	}
	o := &b.capacity.occupancy
	o.mu.Lock()
	defer o.mu.Unlock()
	match := o.prompts.match(q.req.Chain)
	upTo := func(blocks int) int64 { return min(q.held[i], int64(blocks*q.router.cfg.BlockSize)) }
	held := q.held[i]
	// What is in none of the slots that this node knows of is lost, unless a peer has put it there or the engine has saved it.
	missing := q.walk.Expected(f.number) > match.blocks
	if missing && !q.router.hasPeers() && !b.savesPrompts() {
		held, missing = upTo(match.blocks), false
	}
	switch {
	case f.active == 0 || f.active >= int64(f.slots): // a request that waits gets a slot that has its prefix
		return held
	case missing && (len(o.prompts) > 0 || !isShared):
		return held
	case !isShared && upTo(match.blocks) > q.shared: // the last turn may not be closed yet
		return held
	case match.idleBlocks == 0 || match.idleBlocks < match.blocks:
		return upTo(match.idleBlocks)
	}
	return held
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
