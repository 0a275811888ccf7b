package fleet

import (
	"math"
	"slices"
	"sync/atomic"

	"kvca/router/cost"
	"kvca/router/estimate"
	"kvca/router/queue/admission"
	"kvca/state"
	"kvca/state/average"
	"kvca/state/ring"
)

// Backend is what a decision needs to know of one backend. Its owner (the pool
// that watches the engine) writes the facts, any number of decisions read them
// at the same time.
type Backend struct {
	// What every decision reads comes first, side by side: with thousands of backends
	// cache misses take most of the time.

	standing atomic.Uint32
	// Number is its number in the block map and the ledger.
	Number   state.BackendNumber
	precise  atomic.Bool   // the KV index covers it
	remote   atomic.Bool   // it runs in another zone than this node
	slotted  atomic.Bool   // its kind of cache is CacheSlots
	slots    atomic.Int32  // requests that it runs at once, 0 unknown
	room     atomic.Int32  // requests that its cache holds at once, 0 for no limit
	mirror   atomic.Int32  // bound on its locations in blocks, 0 none
	slow     atomic.Uint64 // 1/speed, as float64 bits
	bypass   atomic.Int64
	pressure atomic.Uint64           // on its cache: when, in milliseconds, and in levels (see facts.go)
	pairing  atomic.Pointer[pairing] // nil without a role

	usage    atomic.Uint64 // share of its cache in use, as float64 bits
	capacity *capacityState
	queue    *engineQueue

	// ID names the backend for people; it is unique in the fleet.
	ID string

	holdsRequests atomic.Bool
	hasTiers      atomic.Bool // as of the last Resize
	group         atomic.Pointer[string]
	wasSlow       atomic.Bool // at its last answer. Decisions need not look at the others' capacity.
	barred        atomic.Bool // with it the backend fills whole cache lines, so that none is shared
}

// Standing says whether a backend may be chosen, and if not, why.
type Standing uint32

// The standings of a backend. Only Available backends are eligible; when a
// model has none, the router tries one anyway (see Eligibility).
const (
	Available Standing = iota
	Starting           // not yet probed
	Unhealthy          // health checks fail
	Broken             // its breaker is open
	Draining           // the operator drains it: never chosen, not even as a last resort
)

var standingNames = [...]string{"available", "starting", "unhealthy", "broken", "draining"}

// String is the name used in decisions and in status.
func (s Standing) String() string { return standingNames[s] }

// NewBackend makes the facts of a backend that is starting. Router.Add also registers them.
func NewBackend(id string, number state.BackendNumber) *Backend {
	b := &Backend{ID: id, Number: number, queue: new(engineQueue), capacity: &capacityState{key: ring.Key(id)}}
	b.Describe(Capacity{})
	b.SetStanding(Starting)
	b.SetSpeed(1)
	return b
}

// Standing is the last standing that was set; a new backend is Starting.
func (b *Backend) Standing() Standing { return Standing(b.standing.Load()) }

// SetStanding changes whether decisions from now on may choose the backend.
func (b *Backend) SetStanding(s Standing) { b.standing.Store(uint32(s)) }

// Speed is the backend's speed relative to others: 1 for an ordinary one.
func (b *Backend) Speed() float64 { return 1 / b.Slowness() }

// Slowness is 1 over the speed, which decisions multiply loads by.
func (b *Backend) Slowness() float64 { return math.Float64frombits(b.slow.Load()) }

// SetSpeed sets the relative speed, clamped to [0.01, 1000]. Load counts for
// less on a faster backend; a slow start is a speed that grows to its weight.
func (b *Backend) SetSpeed(s float64) {
	if !(s >= 0.01) {
		s = 0.01
	}
	b.slow.Store(math.Float64bits(1 / min(s, 1000)))
	if b.capacity != nil { // a Backend that was made as a literal has none
		publishSlots(b)
	}
}

// SetPrecise says whether the KV index covers the backend: then it holds what
// the index says, and nothing where that has heard nothing of it.
func (b *Backend) SetPrecise(on bool) { b.precise.Store(on) }

// Precise is whether the KV index covers the backend.
func (b *Backend) Precise() bool { return b.precise.Load() }

// SetRemote says whether the backend runs in another zone than this node.
func (b *Backend) SetRemote(on bool) { b.remote.Store(on) }

// Remote is whether the backend runs in another zone than this node.
func (b *Backend) Remote() bool { return b.remote.Load() }

// Bypass is the number of requests the engine reports beyond ours.
func (b *Backend) Bypass() int64 { return b.bypass.Load() }

const (
	// Above crowdedUsage of its cache in use an engine is near the point where requests wait for others to end,
	// though it could compute.
	crowdedUsage = 0.5
	// MaxRunning is more than any engine runs at once.
	MaxRunning = 1 << 20
)

// SetUsage records what share of its cache the engine has in use, 0 to 1, for how
// many running requests. By that it is known how many its cache holds at once.
func (b *Backend) SetUsage(usage float64, running int64) {
	b.usage.Store(math.Float64bits(min(max(usage, 0), 1)))
	room := int64(0)
	if usage > crowdedUsage && running > 0 {
		room = max(int64(cost.FullUsage*float64(min(running, MaxRunning))/min(usage, 1)), 1)
	}
	b.room.Store(int32(room))
}

// SetBypass records how many running and waiting requests the engine reported
// beyond those this gateway had reserved at that moment: traffic that bypasses
// us. Each counts as one active request. Negative values count as zero.
func (b *Backend) SetBypass(requests int64) { b.bypass.Store(max(requests, 0)) }

// NoteComputed says that the engine has computed a prompt, which its next metrics should show.
func (b *Backend) NoteComputed() {
	if computed := &b.capacity.freeze.hasComputed; !computed.Load() { // most requests then write no shared memory
		computed.Store(true)
	}
}

// HasFrozenMetrics reports whether the engine's metrics stand still although it answers. They then teach neither slots nor room.
func (b *Backend) HasFrozenMetrics() bool { return b.capacity.freeze.isFrozen() }

// capacityState is what a backend was described as, and what traffic has added to that.
type capacityState struct {
	fleet     *Fleet                   // or nil
	described atomic.Pointer[Capacity] // never nil; the value is never changed
	size      cacheSize
	keptShare average.Mean // see KeptShare
	flushes   flushWatch
	oldMisses oldMisses
	occupancy SlotCache
	ranks     RankLoads
	// tokensPerCheckpoint is what CountCheckpoints has learned.
	tokensPerCheckpoint average.Mean
	hits                hitWatch
	// countsCached says that an answer has reported cached tokens.
	countsCached atomic.Bool
	// hitStep divides the tokens of all hits that ended before their prompt did. It is 0 until there was one.
	hitStep    atomic.Int64
	hitsDiffer atomic.Bool // not all hits behind hitStep had the same length
	// sessionModel is the model whose sessions have their places here, or nil. Of several it is the latest with a known speed.
	sessionModel atomic.Pointer[Model]
	// keepsSeveralModels says that any description has had Capacity.KeepsSeveralModels.
	keepsSeveralModels atomic.Bool
	// hasSeveralModels is set by SetSeveralModels, and lastModel is then the model of its latest request, or nil.
	hasSeveralModels atomic.Bool
	lastModel        atomic.Pointer[Model]
	// timesPrefill says that answers report the time of their prefill.
	timesPrefill atomic.Bool
	slowness     estimate.Slowness
	freeze       freezeDetector
	// waiters counts the requests of this node that wait for a slot of just this backend.
	waiters atomic.Int64
	// hadContextWait is for TakeContextWait.
	hadContextWait atomic.Bool
	// key names the backend in a grant.
	key     uint64
	account Account
}

// Describe records what configuration and engine say of the backend, and keeps c.Loaded. Call
// Router.SetCache with c.Tokens afterwards, which sizes the mirror.
func (b *Backend) Describe(c Capacity) {
	b.capacity.described.Store(&c)
	if c.KeepsSeveralModels {
		b.capacity.keepsSeveralModels.Store(true)
	}
	b.slotted.Store(c.Kind.Value == CacheSlots)
	publishSlots(b)
}

// Described returns what Describe has recorded. The caller must not change it.
func (b *Backend) Described() *Capacity { return b.capacity.described.Load() }

// SetGroup names the backend's group, "" for none. Decisions don't read it: their caller excludes other groups.
func (b *Backend) SetGroup(name string) { b.group.Store(&name) }

// Group returns what SetGroup has set.
func (b *Backend) Group() string {
	if name := b.group.Load(); name != nil {
		return *name
	}
	return ""
}

// SetLockstep names the backends with which this one takes every step, "" for none. They are paced as one engine.
func (b *Backend) SetLockstep(name string) {
	a := b.Account()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pace.lockstep = name
}

// AddWaiters changes how many requests wait for a slot of just this backend, for callers with a queue of their own.
func (b *Backend) AddWaiters(n int) { b.capacity.waiters.Add(int64(n)) }

// HasSlotsPerModel returns Capacity.SlotsPerModel.
func (b *Backend) HasSlotsPerModel() bool { return b.Described().SlotsPerModel }

// LoadsOnDemand reports whether the engine tells which of its models it has in memory.
func (b *Backend) LoadsOnDemand() bool { return b.Described().Loaded.From != "" }

// Account returns what this node has booked of b's room.
func (b *Backend) Account() *Account { return &b.capacity.account }

// SlotCache returns what this node has put into b's slots.
func (b *Backend) SlotCache() *SlotCache { return &b.capacity.occupancy }

// RankLoads returns the loads of b's data-parallel ranks.
func (b *Backend) RankLoads() *RankLoads { return &b.capacity.ranks }

// GrantKey names b in a grant.
func (b *Backend) GrantKey() uint64 { return b.capacity.key }

// CacheUsage is what SetUsage has recorded.
func (b *Backend) CacheUsage() float64 { return math.Float64frombits(b.usage.Load()) }

// MirrorBlocks is the bound on b's locations, 0 for none.
func (b *Backend) MirrorBlocks() int64 { return int64(b.mirror.Load()) }

// SlotCount is how many requests b runs at once, 0 if that is unknown.
func (b *Backend) SlotCount() int { return int(b.slots.Load()) }

// SlotSeconds is the time from the end of one request to the next, while all slots are taken.
func (b *Backend) SlotSeconds() *average.Mean { return &b.queue.secondsPerSlot }

// IsSlotted reports whether b's kind of cache is CacheSlots.
func (b *Backend) IsSlotted() bool { return b.slotted.Load() }

// IsSlow reports whether b was slow at its last answer.
func (b *Backend) IsSlow() bool { return b.wasSlow.Load() }

// ReportsHits says that an answer has reported cached tokens.
func (b *Backend) ReportsHits() bool { return b.capacity.countsCached.Load() }

// ReportsPrefillTime says that an answer has reported the time of its prefill.
func (b *Backend) ReportsPrefillTime() bool { return b.capacity.timesPrefill.Load() }

// NotePrefillTime makes ReportsPrefillTime true.
func (b *Backend) NotePrefillTime() { b.capacity.timesPrefill.Store(true) }

// AssumeLoaded counts a model as loaded until b is described again. The model replaces the others, unless b can keep several.
func (b *Backend) AssumeLoaded(name string) {
	was := b.Described()
	if was.NoAutoload || slices.Contains(was.Loaded.Value, name) {
		return
	}
	next := *was
	next.Loaded.Value = []string{name}
	if b.capacity.keepsSeveralModels.Load() {
		next.Loaded.Value = append(slices.Clip(was.Loaded.Value), name)
	}
	b.capacity.described.CompareAndSwap(was, &next)
}

// HasLoaded reports whether b has a model in memory. It is true if b does not tell.
func (b *Backend) HasLoaded(model string) bool {
	loaded := b.Described().Loaded
	return loaded.From == "" || slices.Contains(loaded.Value, model)
}

// SetSeveralModels says whether the engine lists several base models. Unless it tells which it has loaded, it may hold only the one that
// it has served last, as mlx-lm does.
func (b *Backend) SetSeveralModels(on bool) {
	b.capacity.hasSeveralModels.Store(on)
	if f := b.Fleet(); on && f != nil {
		f.hadSeveralModels.Store(true)
	}
}

// NoteLastModel records that b gets a request for a model.
func (b *Backend) NoteLastModel(m *Model) {
	if b.capacity.hasSeveralModels.Load() {
		b.capacity.lastModel.Store(m)
	}
}

// MaySwapModel reports whether b does not tell its loaded models, and may have to load this one. evicts says that it has last served another.
func (b *Backend) MaySwapModel(m *Model) (may, evicts bool) {
	last := b.capacity.lastModel.Load()
	may = b.capacity.hasSeveralModels.Load() && last != m && b.Described().Loaded.From == ""
	return may, may && last != nil
}

// HasNoModel reports whether the backend is known to have no model loaded.
func (b *Backend) HasNoModel() bool {
	loaded := b.Described().Loaded
	return loaded.From != "" && len(loaded.Value) == 0
}

// Eligibility says whether a backend can take a request. A lower value is better, and a request goes
// only to the backends with the best value among its candidates. Routing, the queue, retries and
// fallback models all go by it.
type Eligibility uint8

// The values between Eligible and Ineligible are the last resorts.
const (
	// Eligible backends are in service.
	Eligible Eligibility = iota
	// LastResortFailing backends pass their health checks, but their breaker is open.
	LastResortFailing
	// LastResortDown backends are unhealthy or not checked yet, and may have recovered.
	LastResortDown
	// LastResortHolding backends accept a request and leave it unanswered: see SetHoldsRequests.
	LastResortHolding
	// Ineligible backends do not get the request.
	Ineligible
)

// SetHoldsRequests says whether the engine would keep a request waiting, because it is asleep, paused
// or stalled. It counts only while the backend is Unhealthy.
func (b *Backend) SetHoldsRequests(on bool) { b.holdsRequests.Store(on) }

// SetBarred says whether the engine's answers may be wrong, so that it gets no request, not even as a last resort or by a pin. It counts
// only while the backend is not Available.
func (b *Backend) SetBarred(on bool) { b.barred.Store(on) }

// IsBarred returns what SetBarred has set.
func (b *Backend) IsBarred() bool { return b.barred.Load() }

// Eligibility is that for a request which has no pin and has not been sent anywhere.
func (b *Backend) Eligibility() Eligibility {
	switch standing := b.Standing(); {
	case standing == Available:
		return Eligible
	case standing == Draining, b.IsBarred():
		return Ineligible
	case standing == Broken:
		return LastResortFailing
	case b.holdsRequests.Load():
		return LastResortHolding
	}
	return LastResortDown
}

// Role says which half of a request a backend takes.
type Role uint8

// The roles. RoleBoth and RoleDecode write answers, alone or after a backend of RolePrefill
// has computed the prompt. RolePrefill gets a whole request only if no other is left.
const (
	RoleBoth Role = iota
	RolePrefill
	RoleDecode
)

var roleNames = [...]string{"both", "prefill", "decode"}

// String is the name used in configuration and status.
func (r Role) String() string { return roleNames[r] }

// ParseRole reads a role's name; false for anything else.
func ParseRole(name string) (Role, bool) {
	i := slices.Index(roleNames[:], name)
	return Role(max(i, 0)), i >= 0
}

// Transfer says with which backends one can exchange its KV cache. The zero value means none.
type Transfer struct {
	// Group is equal for engines that work together: the same protocol and version.
	Group string
	// Required marks an engine that can't generate an answer alone, as SGLang's with a role.
	Required bool
}

// pairing is a backend's part in split requests.
type pairing struct {
	role     Role
	transfer Transfer
}

// SetRole sets the backend's part in split requests, for decisions from now on.
func (b *Backend) SetRole(role Role, transfer Transfer) {
	if p := (pairing{role, transfer}); p != (pairing{}) {
		b.pairing.Store(&p)
	} else {
		b.pairing.Store(nil)
	}
}

// Role returns what SetRole has set.
func (b *Backend) Role() (Role, Transfer) {
	if p := b.pairing.Load(); p != nil {
		return p.role, p.transfer
	}
	return RoleBoth, Transfer{}
}

// AnswersAlone reports whether the backend is meant for whole requests.
func (b *Backend) AnswersAlone() bool {
	p := b.pairing.Load()
	return p == nil || p.role != RolePrefill && !p.transfer.Required
}

// IsPrefillEngine reports whether b has RolePrefill.
func (b *Backend) IsPrefillEngine() bool {
	role, _ := b.Role()
	return role == RolePrefill
}

// RoleWithPartner returns the role in admission of an engine with that transfer, beside a prefill engine.
func (f *Fleet) RoleWithPartner(t Transfer) admission.Role {
	switch {
	case t.Required || f.cfg.SplitsAlways:
		return admission.Decode
	case f.cfg.SplitsNever:
		return admission.Whole
	}
	return admission.Either
}

// SplitsAll reports whether prefill engines compute all prompts of a model with these backends. Only their caches
// can then save any work.
func (f *Fleet) SplitsAll(members []*Backend) bool {
	return slices.ContainsFunc(members, (*Backend).IsPrefillEngine) &&
		(f.cfg.SplitsAlways || !slices.ContainsFunc(members, (*Backend).AnswersAlone))
}
