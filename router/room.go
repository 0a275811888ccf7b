package router

import (
	"cmp"
	"sync"
	"sync/atomic"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// AutoMaxActive is the argument of SetMaxActive that limits each backend by its KV memory, its outstanding prefill and its
// slots, by the rules of package kvca/internal/room.
const AutoMaxActive = -1

// roomAccount is what this node knows of a backend's room, beside the ledger. Its lock comes before the ledger's.
type roomAccount struct {
	mu       sync.Mutex
	contexts room.Contexts
	prefixes runningPrefixes
	prefills bookedPrefills
	learner  room.Learner
	pace     paceAccount
	// extraSequences is as in ledger.Memory, for this node.
	extraSequences int64

	model     atomic.Pointer[model] // of the last request, or nil
	hasGauges atomic.Bool           // that are not stuck, by the last scrape
}

func (a *roomAccount) lastModel() *model { return cmp.Or(a.model.Load(), &unknownModel) }

func (r *Router) isAuto() bool { return r.maxActive.Load() == AutoMaxActive }

// engineRoom is a backend's state at one moment.
type engineRoom struct {
	room.Engine
	// requests is what the backend's owner compares with a limit: those of all nodes, and those that bypass the gateway.
	requests int64
	// unsized are requests that have just been booked, whose memory is not known yet.
	unsized  int64
	late     int64 // as in ledger.Memory
	isSilent bool  // as in pace.Pacer
}

func (r *Router) occupancy(b *Backend) ledger.Occupancy {
	if r.memory == nil {
		return ledger.Occupancy{Load: r.loads.Load(b.Slot)}
	}
	return r.memory.Occupancy(b.Slot)
}

// readRoom returns b's state, with what its engine has taught.
func (r *Router) readRoom(b *Backend) engineRoom {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	o, now := r.occupancy(b), r.now()
	e := bookedRoom(b, &o)
	a.learner.Complete(&e.Engine, now)
	if o.Work != (ledger.Work{}) {
		e.Pacing = a.pace.pacer.Limit(&e.Engine, &o.Work, now)
		e.isSilent = a.pace.pacer.IsSilent()
	}
	return e
}

// bookedRoom returns b's state by its description and the ledger alone.
func bookedRoom(b *Backend, o *ledger.Occupancy) (e engineRoom) {
	m, c := b.capacity.account.lastModel(), b.described()
	e.Memory = int64(float64(c.memoryTokens()) * m.BytesPerToken())
	e.FailsWhenFull = b.roomLayout().FailsWhenFull
	if c.Slots.From == FromConfig || c.Slots.From == FromEngine {
		e.Slots = int64(min(c.Slots.Value, maxRunning))
	}
	e.HasWindows = c.Layout.Checkpoints && c.Layout.CheckpointTokens == 0
	e.Replicas = b.Ranks()
	e.PrefillRate = m.prefillSpeed().Value * b.Speed() * float64(e.Replicas)

	e.Prompts = o.Prompts
	e.Answers = o.Answers
	e.Shared = o.Shared
	e.Prefill = o.Novel
	e.PendingSequences = o.PendingSequences
	e.Sequences = o.Active + o.ExtraSequences
	e.Foreign = b.Bypass()
	e.requests = o.Active + e.Foreign
	e.unsized = o.Unsized
	e.late = o.LateRequests
	return e
}

// memoryInUse returns the bytes of CBR that running requests take of b's memory. It is 0 without AutoMaxActive, or if the
// size of the memory is unknown.
func (r *Router) memoryInUse(b *Backend) int64 {
	if !r.isAuto() {
		return 0
	}
	e := r.readRoom(b)
	return int64(min(e.UsedMemory(), 1) * float64(e.Memory))
}

// memoryTokens is how many tokens the running requests may have together, their states included; 0 is unknown.
func (c *Capacity) memoryTokens() int {
	switch {
	case c.Kind.Value == CacheSlots:
		return c.SharedContext.Value
	case c.GPUTokens == 0 && c.Tokens.From == FromConfig:
		return c.Tokens.Value
	}
	return c.poolTokens()
}

func (b *Backend) roomLayout() room.Layout {
	c := b.described()
	return room.Layout{
		BlockTokens: c.Layout.BlockTokens, StateTokens: c.Layout.CheckpointTokens,
		FailsWhenFull: c.Kind.Value == CacheSlots && c.SharedContext.Value > 0,
	}
}
