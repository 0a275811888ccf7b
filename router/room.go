package router

import (
	"cmp"
	"math"
	"sync"
	"time"

	"kvca/internal/room"
	"kvca/state/ledger"
)

// AutoMaxActive is the argument of SetMaxActive that limits each backend by its KV memory, its outstanding prefill and its
// slots, by the rules of package kvca/internal/room.
//
// A decision turns the three into one limit for each candidate: the requests that it has reckoned with, and as many more as
// would fit if they were like its own. The owner checks that limit and books in one step. So requests that other nodes have
// booked meanwhile use the room up, and an owner of an earlier release guards it too.
const AutoMaxActive = -1

// roomAccount is what this node knows of a backend's room, beside the ledger. Its lock comes before the ledger's.
type roomAccount struct {
	mu       sync.Mutex
	contexts room.Contexts
	prefixes runningPrefixes
	model    *model // of the last request, or nil
	gauge    room.Gauge
	waiting  int64 // in the engine, at its last metrics
	// extraSequences is as in ledger.Memory, for this node.
	extraSequences int64
}

func (r *Router) isAuto() bool { return r.maxActive.Load() == AutoMaxActive }

// engineRoom is a backend's state at one moment.
type engineRoom struct {
	room.Engine
	// unsized are requests that have just been booked, whose memory is not known yet.
	unsized int64
}

// assumeUnsized counts the unsized requests as ones with that need.
func (e *engineRoom) assumeUnsized(n room.Need) {
	e.Prompts += e.unsized * n.Prompt
	e.Answers += e.unsized * n.Answer
	e.unsized = 0
}

func (r *Router) occupancy(b *Backend) ledger.Occupancy {
	if r.memory == nil {
		return ledger.Occupancy{Load: r.loads.Load(b.Slot)}
	}
	return r.memory.Occupancy(b.Slot)
}

func (r *Router) readRoom(b *Backend) (e engineRoom) {
	a := &b.capacity.account
	a.mu.Lock()
	m := cmp.Or(a.model, &unknownModel)
	e.Gauge = a.gauge
	e.Waiting = a.waiting
	a.mu.Unlock()

	o := r.occupancy(b)
	e.Memory = int64(float64(b.memoryTokens()) * m.BytesPerToken())
	e.Prompts = o.Prompts
	e.Answers = o.Answers
	e.Shared = o.Shared
	e.Prefill = o.Novel
	e.PrefillRate = m.prefillSpeed().Value * b.Speed()
	e.StepSeconds = m.StepSeconds()
	e.Requests = o.Active + b.Bypass()
	e.Slots, e.SlotsAreLearned = b.bindingSlots()
	e.unsized = o.Unsized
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

// memoryTokens is how many tokens b's running requests may have together; 0 is unknown.
func (b *Backend) memoryTokens() int {
	c := b.described()
	switch {
	case c.Kind.Value == CacheSlots:
		return c.SharedContext.Value
	case c.GPUTokens == 0 && c.Tokens.From == FromConfig:
		return c.Tokens.Value
	}
	return b.gpuTokens()
}

// bindingSlots returns how many requests b runs at once, or 0. In a crowded cache, the queue that has taught a number may
// have been one for memory.
func (b *Backend) bindingSlots() (slots int64, isLearned bool) {
	told, known := b.described().Slots, int64(b.slots.Load())
	switch {
	case told.From == FromConfig || told.From == FromEngine:
		return known, false
	case known == int64(told.Value) || b.room.Load() > 0:
		return 0, false
	}
	return known, true
}

// CorrectRoom compares what is booked on b with its engine's metrics, in which so many requests wait. Call it after
// SetUsage and SetBypass. It does nothing without AutoMaxActive.
func (r *Router) CorrectRoom(b *Backend, waiting int64) {
	if !r.isAuto() {
		return
	}
	e := r.readRoom(b)
	e.Waiting = max(waiting, 0)
	gauge := e.ReadGauge(math.Float64frombits(b.usage.Load()), b.Bypass() > 0)
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gauge = gauge
	a.waiting = e.Waiting
}

// RoomForNeed is RoomFor under AutoMaxActive: how many requests with that need the best of members have room for.
func (r *Router) RoomForNeed(req *Request, members []*Backend, n room.Need) int {
	if r.prefills.count.Load() > 0 {
		r.releaseUnseenPrefills(r.now())
	}
	return sumSlots(req, members, func(b *Backend) (slots, free int) {
		e := r.readRoom(b)
		e.assumeUnsized(n)
		free, _ = e.Fits(n)
		return 0, free
	}).room()
}

// RoomStatus says how full a backend is under AutoMaxActive. Its JSON form is part of /cluster/status.
type RoomStatus struct {
	// Limit is the resource that lets the fewest further requests in: "memory", "prefill" or "slots".
	Limit string `json:"limit"`
	// Full says that the tenants of the last class have to wait.
	Full bool `json:"full"`
	// Memory is the part of the KV memory that is in use or booked. It may exceed 1, and is nil if the size is unknown.
	Memory *float64 `json:"memory,omitempty"`
	// PrefillSeconds is the outstanding prefill.
	PrefillSeconds float64 `json:"prefill_s"`
	// Slots is 0 if they are unknown.
	Slots int64 `json:"slots,omitempty"`
}

// RoomStatus returns the room on b for a request of that rank that is like the running ones. It is nil without AutoMaxActive.
func (r *Router) RoomStatus(b *Backend, rank room.Rank) *RoomStatus {
	if !r.isAuto() {
		return nil
	}
	e := r.readRoom(b)
	requests := max(e.Requests, 1)
	fits, scarcest := e.Fits(room.Need{Prompt: e.Prompts / requests, Answer: e.Answers / requests, Prefill: e.Prefill / requests, Rank: rank})
	s := &RoomStatus{Limit: string(scarcest), Full: fits == 0, PrefillSeconds: e.prefillTime(e.Prefill).Round(time.Millisecond).Seconds(), Slots: e.Slots}
	if e.Memory > 0 {
		s.Memory = new(math.Round(1000*e.UsedMemory()) / 1000)
	}
	return s
}

func (e *engineRoom) prefillTime(bytes int64) time.Duration {
	return time.Duration(min(float64(bytes)/e.PrefillRate, time.Hour.Seconds()) * float64(time.Second))
}
