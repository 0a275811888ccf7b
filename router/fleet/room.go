package fleet

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"kvca/router/queue/admission"
	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// AutoMaxActive is the value of SetMaxActive for --max-active auto. It limits each backend by its KV memory, its
// pending prefill and its slots, by the rules of package kvca/router/queue/room.
const AutoMaxActive = -1

// EngineRoom is a snapshot of a backend's capacity and load.
type EngineRoom struct {
	room.Engine
	// requests is the count that the backend's owner compares with a limit. It includes the requests of all nodes, and
	// those that bypass the gateway.
	requests int64
	// otherRequests counts the requests of other models, which keepModel has subtracted from requests.
	otherRequests int64
	models        *ledger.ModelLoads
	// unsized counts the requests that have just been booked, and whose memory is not known yet.
	unsized  int64
	late     int64 // as in ledger.Memory
	IsSilent bool  // several streams are silent, and nothing else shows that the engine works
	// Inherited counts the sequences from before Account.InheritLoad. The pacer takes them for the lowest priority.
	Inherited int64
}

// Occupancy returns the total that all nodes have booked on b.
func (f *Fleet) Occupancy(b *Backend) ledger.Occupancy {
	return f.tables.Loads.Occupancy(b.Number)
}

// ReadRoom returns b's state, including what was learned from its engine's metrics.
func (f *Fleet) ReadRoom(b *Backend) EngineRoom {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	o, now := f.Occupancy(b), f.tables.Now()
	e := bookedRoom(b, &o)
	a.learner.Complete(&e.Engine, now)
	if a.learner.HasInheritedLoad(now) {
		e.Inherited = unrankedSequences(&o)
	}
	if o.Work != (ledger.Work{}) || a.pace.lockstep != "" || a.pace.pacer.Load() != nil {
		o.Work.ByPriority[pace.Level(room.Last)].Sequences += e.Inherited
		e.Pacing, e.IsSilent = f.pacers.assign(&a.pace.pacerChoice, b.GrantKey()).limit(b.GrantKey(), &e.Engine, &o.Work, now)
		e.IsSilent = !a.progress.isRecent(now) && e.IsSilent
	}
	return e
}

// unrankedSequences counts the sequences that have no priority in ledger.Work. It ignores a few, which may just have
// been booked.
func unrankedSequences(o *ledger.Occupancy) int64 {
	const justBooked = 2
	if n := o.Active + o.ExtraSequences - pace.SequencesBelow(&o.Work, -1); n > justBooked {
		return n
	}
	return 0
}

// HasBacklog reports whether a new request would wait inside b, behind two requests or a second of prefill. A single
// waiting request may have arrived during the current step. It works without AutoMaxActive.
func (f *Fleet) HasBacklog(b *Backend) bool {
	load := f.tables.Loads.Load(b.Number)
	return b.LastWaiting() > 1 || load.Active > 1 && float64(load.Novel) >= b.PrefillRate()
}

// bookedRoom returns b's state from its description and the ledger alone, without learned corrections.
func bookedRoom(b *Backend, o *ledger.Occupancy) (e EngineRoom) {
	m, c := b.capacity.account.lastModel(), b.Described()
	e.Memory = int64(float64(c.memoryTokens()) * m.BytesPerToken())
	layout := b.RoomLayout()
	e.Overhead = layout.Overhead(m.BytesPerToken())
	e.FailsWhenFull = layout.FailsWhenFull
	e.Slots = int64(b.AllowedSlots(AutoMaxActive))
	e.HasWindows = layout.HasWindows
	e.Replicas = b.Ranks()
	e.PrefillRate = b.PrefillRate()
	e.HasMeasuredRate = m.PrefillSpeed().From != FromDefault

	e.Prompts = o.Prompts
	e.Answers = o.Answers
	e.Windows = room.Windows(o.Windows)
	e.Shared = o.Shared
	e.Prefill = o.Novel
	e.PendingSequences = o.PendingSequences
	e.Sequences = o.Active + o.ExtraSequences
	e.Foreign = b.Bypass()
	e.Orphans = b.queue.orphans.Load()
	e.requests = o.Active + e.Foreign
	e.models = o.Models
	e.unsized = o.Unsized
	e.late = o.LateRequests
	return e
}

// PrefillRate returns the bytes per second that all ranks of b prefill, for the model of its last request.
func (b *Backend) PrefillRate() float64 {
	return b.Account().lastModel().PrefillSpeed().Value * b.Speed() * float64(b.Ranks())
}

// RunningLength returns the total length of the requests that run on b, in bytes of CBR. Like CacheSize, it excludes
// recurrent states and sliding windows. It is 0 without AutoMaxActive, or if the size of the memory is unknown.
func (f *Fleet) RunningLength(b *Backend) int64 {
	if !f.IsAuto() {
		return 0
	}
	e := f.ReadRoom(b)
	return int64(max(min(e.UsedMemory(), 1)*float64(e.Memory)-e.OverheadMemory(), 0))
}

// RoomLayout returns the properties of b that decide how much memory a request takes.
func (b *Backend) RoomLayout() room.Layout {
	c := b.Described()
	return room.Layout{
		BlockTokens: c.Layout.BlockTokens, StateTokens: c.Layout.CheckpointTokens,
		HasWindows:    c.Layout.Checkpoints && c.Layout.CheckpointTokens == 0,
		FailsWhenFull: b.FailsWhenFull(), ContextTokens: c.SharedContext.Value,
	}
}

// FailsWhenFull reports whether b's slots share one context, as in llama.cpp, so that all its requests fail if they
// outgrow that context together. The memory of such a backend limits its requests even without --max-active.
func (b *Backend) FailsWhenFull() bool { return b.IsSlotted() && b.Described().SharedContext.Value > 0 }

// NoteContextWait records that a request waits for b, if the cause is b's shared context and not its number of slots.
func (f *Fleet) NoteContextWait(b *Backend) {
	if b.FailsWhenFull() && f.MaxActive() <= 0 && f.Active(b) < int64(b.Described().Slots.Value) {
		b.capacity.hadContextWait.Store(true)
	}
}

// TakeContextWait reports whether b's shared context has made a request of this node wait since the last call.
func (b *Backend) TakeContextWait() bool { return b.capacity.hadContextWait.Swap(false) }

// ContextLock keeps new requests off a backend that FailsWhenFull. It is a reservation without a prompt whose response
// fills the whole context, so nodes of any release respect it. Several nodes may hold one at the same time.
type ContextLock struct {
	entry  AccountEntry
	memory room.Context
}

// LockContext takes a ContextLock. It does not wait for the requests that are already running. The caller must call
// Unlock.
func (f *Fleet) LockContext(ctx context.Context, b *Backend) *ContextLock {
	order := ledger.Order{ID: f.tables.NewID(), Candidates: []ledger.Candidate{{Backend: b.Number, Slowness: 1}}}
	f.tables.Loads.Reserve(ctx, &order)
	const margin = 4 // other nodes may have learned more bytes per token
	l := &ContextLock{entry: f.EntryOf(b, order.ID), memory: room.Context{AnswerMemory: margin * f.ReadRoom(b).Memory}}
	f.changeAccount(b, order.ID, func(a *Account) { a.contexts.Add(&l.memory) })
	f.tables.Loads.JoinBatch(order.ID, 0, f.tables.Now())
	return l
}

// IsIdle reports whether no node has a prompt in the context.
func (l *ContextLock) IsIdle() bool { return l.entry.fleet.Occupancy(l.entry.backend).Prompts == 0 }

// Unlock lets requests in again.
func (l *ContextLock) Unlock() {
	e := l.entry
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) { a.contexts.Remove(&l.memory) })
	e.fleet.tables.Loads.Release(e.id)
}

// ReadEngine returns a snapshot of b for the scheduler, as one model's requests see it. most is a value of
// SetMaxActive.
func (f *Fleet) ReadEngine(b *Backend, model string, most int) admission.Engine {
	_, transfer := b.Role()
	e := admission.Engine{Key: b.GrantKey(), Transfer: transfer.Group, HasSlotsOnly: most > 0}
	e.Model = modelKey(b, model, most)
	if e.HasSlotsOnly {
		e.Slots = int64(b.AllowedModelSlots(model, most))
		e.OtherRequests = f.OtherRequests(b, model, most)
		e.Requests = max(f.tables.Loads.MostActive(b.Number)-e.OtherRequests, 0)
		e.Foreign = b.Bypass()
	} else {
		read := f.ReadModelRoom(b, model)
		e.OtherRequests = read.otherRequests
		e.Engine = read.Engine
		e.Requests = read.requests - read.Foreign
		e.Unsized = read.unsized
	}
	if most == 0 {
		e.Engine = e.OnlyFailingMemory()
	}
	if most == AutoMaxActive && !b.IsSlotted() {
		e.Prefixes = backendPrefixes{f, b}
	}
	e.SecondsPerEnd = b.SlotSeconds().Or(1 / float64(max(e.Requests, 1)))
	return e
}

// backendPrefixes implements admission.RunningPrefixes.
type backendPrefixes struct {
	fleet   *Fleet
	backend *Backend
}

func (p backendPrefixes) Runs(hash uint64) bool {
	lastBlock := []uint64{hash}
	return p.backend.Account().RunningBlocks(lastBlock) > 0 || p.fleet.PeersWithPrefix(p.backend, lastBlock) > 0
}

// PeersWithPrefix returns how many other nodes keep a prefix in b's memory.
func (f *Fleet) PeersWithPrefix(b *Backend, prefix []uint64) int {
	if len(prefix) == 0 {
		return 0
	}
	return f.tables.Loads.PeersWithPrefix(b.Number, PrefixHash(prefix))
}

// SlotsAndFree returns b's total and free slots for a model. most is a value of SetMaxActive. Under AutoMaxActive, both
// results count room.Units.
func (f *Fleet) SlotsAndFree(b *Backend, model string, most int) (slots, free int) {
	if most == AutoMaxActive {
		e := f.ReadModelRoom(b, model)
		return room.Units, room.Units - e.Used()
	}
	return b.AllowedModelSlots(model, most), f.FreeSlots(b, model, most)
}

// RoomLimits returns all values of RoomStatus.Limit. Metrics have a series for each.
func RoomLimits() []string {
	return []string{string(room.Memory), string(room.Prefill), string(room.Slots), string(room.TimePerToken)}
}

// RoomStatus says how full a backend is under AutoMaxActive. Its JSON form is part of /cluster/status.
type RoomStatus struct {
	// Limit is the resource that admits the fewest further requests. It is one of RoomLimits.
	Limit string `json:"limit"`
	// Full says that requests of the lowest priority class have to wait.
	Full bool `json:"full"`
	// Memory is the fraction of the KV memory that is in use or booked. It may exceed 1, and is nil if the size is
	// unknown.
	Memory *float64 `json:"memory,omitempty"`
	// PrefillSeconds is the time that the engine needs for its pending prefill.
	PrefillSeconds float64 `json:"prefill_s"`
	// Slots is 0 if the number is unknown.
	Slots int64 `json:"slots,omitempty"`
}

// RoomStatus says whether one more request like the running ones would fit on b. It returns nil without AutoMaxActive.
func (f *Fleet) RoomStatus(b *Backend, priority room.Priority) *RoomStatus {
	if !f.IsAuto() {
		return nil
	}
	e := f.ReadRoom(b)
	requests := max(e.requests, 1)
	if b.Described().SlotsPerModel {
		e.keepBusiestModel(b)
	}
	fits, scarcest := e.Fits(e.MeanNeed(requests, priority))
	s := &RoomStatus{Limit: string(scarcest), Full: fits == 0, PrefillSeconds: e.PrefillTime(priority, 0, e.Prefill).Round(time.Millisecond).Seconds(), Slots: e.KnownSlots()}
	if e.Memory > 0 {
		s.Memory = new(math.Round(1000*e.UsedMemory()) / 1000)
	}
	return s
}

// Some servers run each model in its own process, with its own slots. For example, an Ollama with one slot is
// generating a response of model A. It is full for A, and empty for B. So a request sees such a backend without the
// requests of other models.
//
// The backend's owner counts the requests of all models together. The limit that it gets for B is therefore 2: one
// slot, plus one request of another model. That works with an owner of any release. A request whose model no node has
// reported counts for all models.

// modelKey identifies the slots that a model's requests take on b. It is 0 if they use the slots of the whole backend.
// most is a value of SetMaxActive. A fixed number limits the whole backend, unless the backend has configured slots.
func modelKey(b *Backend, model string, most int) uint64 {
	c := b.Described()
	if !c.SlotsPerModel || model == "" || most > 0 && c.Slots.From != FromConfig {
		return 0
	}
	return ring.Key(model)
}

// AllowedModelSlots is AllowedSlots for the requests of one model.
func (b *Backend) AllowedModelSlots(model string, most int) int {
	return b.LimitToModel(model, most, b.AllowedSlots(most))
}

// LimitToModel lowers a number of slots to b's limit for the model in Capacity.ModelSlots. A slots of 0 means no limit.
func (b *Backend) LimitToModel(model string, most, slots int) int {
	own := b.Described().ModelSlots[model]
	if own <= 0 || modelKey(b, model, most) == 0 {
		return slots
	}
	return min(own, cmp.Or(slots, MaxRunning))
}

// OtherRequests counts the requests on b that take none of a model's slots. most is a value of SetMaxActive.
func (f *Fleet) OtherRequests(b *Backend, model string, most int) int64 {
	key := modelKey(b, model, most)
	if key == 0 {
		return 0
	}
	o := f.Occupancy(b)
	return min(o.Models.Except(key).Requests, o.Active)
}

// IsSwapping reports whether b has a request for another model that b does not list as loaded. A peer's request is then
// making b load that model, which b's next description will show. IsSwapping is false if b does not report its loaded
// models.
func (f *Fleet) IsSwapping(b *Backend, model string) bool {
	loaded := b.Described().Loaded
	return loaded.From != "" && slices.ContainsFunc(f.Occupancy(b).Models.All(), func(m ledger.ModelLoad) bool {
		return m.Key != ring.Key(model) && !slices.ContainsFunc(loaded.Value, func(name string) bool { return ring.Key(name) == m.Key })
	})
}

// ReadModelRoom is ReadRoom as the requests of one model see it. Prefill and pacing still cover the whole backend,
// since its models share the processors.
func (f *Fleet) ReadModelRoom(b *Backend, model string) EngineRoom {
	e := f.ReadRoom(b)
	e.keepModel(modelKey(b, model, AutoMaxActive))
	e.Slots = int64(b.LimitToModel(model, AutoMaxActive, int(e.Slots)))
	return e
}

// keepModel subtracts the requests of all other models from the slots in use. It does nothing for the key 0.
func (e *EngineRoom) keepModel(key uint64) {
	if key == 0 {
		return
	}
	others := e.models.Except(key)
	e.otherRequests = min(others.Requests, e.requests-e.Foreign)
	e.requests -= e.otherRequests
	e.Sequences = max(e.Sequences-e.otherRequests-others.ExtraSequences, 0)
}

// keepBusiestModel is keepModel for the model with the most requests. It does nothing if no request's model is known.
func (e *EngineRoom) keepBusiestModel(b *Backend) {
	var busiest ledger.ModelLoad
	for _, m := range e.models.All() {
		if m.Requests > busiest.Requests {
			busiest = m
		}
	}
	e.keepModel(busiest.Key)
	for model := range b.Described().ModelSlots {
		if ring.Key(model) == busiest.Key {
			e.Slots = int64(b.AllowedModelSlots(model, AutoMaxActive))
		}
	}
}

// AddModelLoad changes this node's counts of one model's requests.
func (e AccountEntry) AddModelLoad(change ledger.ModelLoad) {
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) { a.models = a.models.Plus(change) })
}

// FreeSlots returns how many of b's slots for a model are not taken by a request of any node, or by a request that
// bypasses the gateway.
func (f *Fleet) FreeSlots(b *Backend, model string, most int) int {
	active := max(f.tables.Loads.MostActive(b.Number)-f.OtherRequests(b, model, most), 0)
	return max(b.AllowedModelSlots(model, most)-int(active+b.Bypass()), 0)
}
