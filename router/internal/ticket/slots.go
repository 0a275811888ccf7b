package ticket

import (
	"time"

	"kvca/router/internal/fleet"
	"kvca/state/ledger"
	"kvca/state/ring"
	"kvca/state/session"
)

// slotUse is a ticket's part in a fleet.SlotCache. The zero value is none.
type slotUse struct {
	backend      *fleet.Backend
	bytes        int64             // of the prompt, in bytes of CBR
	slot         *fleet.SlotPrompt // nil while the request waits for one
	conversation session.Key
	// evicted is what the block map had of the prompt, and none of the slots that this node knows of.
	evicted   fleet.Overwrite
	overwrite fleet.Overwrite
}

// occupySlot books the request on the slots of the eligible backend i.
func (r *planReader) occupySlot(t *Ticket, i int) {
	use := &t.expectation.slot
	use.backend = t.Backend
	use.bytes = t.bytes
	if r.Match.SlotView.Known && r.Match.SlotView.Home == i {
		use.overwrite = r.Match.SlotView.Overwrite
	}
	sideRequest := r.Query.InSession() && t.session == 0
	if key := r.Query.SlotKey(); key != 0 && !sideRequest {
		use.conversation = key
		t.locations.recordTurn(key, t.bytes, r.Query.Now)
	}
	slot, blocks := fleet.SlotCacheOf(t.Backend).Occupy(r.Query.Chain, t.bytes, int(r.Eligible.Facts[i].Slots))
	blockSize := int64(r.Tables.BlockSize)
	use.evicted = fleet.Overwrite{Cause: fleet.ByLackOfSlots, From: int64(blocks) * blockSize, To: int64(r.Match.Walk.Matched(t.Backend.Slot)) * blockSize}
	use.slot = slot
}

// enter gives a slot to a request that has waited for one, as its answer begins. chain is nil for a prompt that is not cached.
func (u *slotUse) enter(chain []uint64) {
	if u.backend != nil && u.slot == nil {
		u.slot = fleet.SlotCacheOf(u.backend).Enter(chain, fleet.SlotCount(u.backend))
	}
}

// leave undoes occupySlot. From then on another prompt can overwrite this one.
func (u *slotUse) leave(l *locations, wasAnswered bool, now time.Duration) {
	if u.backend == nil {
		return
	}
	if wasAnswered && u.conversation != 0 {
		l.recordTurn(u.conversation, u.bytes, now)
	}
	fleet.SlotCacheOf(u.backend).Leave(u.slot, u.bytes)
}

// learnSaved learns from an answer that had so many bytes of CBR cached whether overwritten prompts survive.
func (u *slotUse) learnSaved(m *fleet.Model, cached int64) {
	if u.backend != nil {
		u.overwrite.Learn(&m.Survival[u.overwrite.Cause], cached)
		u.evicted.Learn(&fleet.SlotCacheOf(u.backend).Saved, cached)
	}
}

// bookModel tells all nodes which model's slot the request takes. Any backend that loads models may come to have slots for each while
// the request runs.
func (r *planReader) bookModel(t *Ticket) {
	if c := fleet.Described(t.Backend); c.SlotsPerModel || c.Loaded.From != "" {
		t.modelKey = ring.Key(r.Query.Model)
		t.entry().AddModelLoad(ledger.ModelLoad{Key: t.modelKey, Requests: 1, ExtraSequences: t.extraSequences})
	}
}
