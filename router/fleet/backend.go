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

// Backend has the state of one backend that routing decisions need. The pool that watches the engine writes this state,
// and any number of decisions read it concurrently.
type Backend struct {
	// The fields that every decision reads are grouped at the start. With thousands of backends, CPU cache misses take
	// most of a decision's time.

	standing atomic.Uint32
	// Number identifies the backend in the block map and the ledger.
	Number   state.BackendNumber
	precise  atomic.Bool   // the KV index covers the backend
	remote   atomic.Bool   // the backend is in a different zone than this node
	slotted  atomic.Bool   // the cache kind is CacheSlots
	slots    atomic.Int32  // concurrent requests that the engine runs, or 0 if unknown
	room     atomic.Int32  // concurrent requests that fit into the cache, or 0 for no limit
	mirror   atomic.Int32  // size limit of the mirror in blocks, or 0 for none
	slow     atomic.Uint64 // 1/speed, as float64 bits
	bypass   atomic.Int64
	pressure atomic.Uint64           // cache pressure with its timestamp, as in Facts.pressure
	pairing  atomic.Pointer[pairing] // nil without a role

	usage    atomic.Uint64 // fraction of the KV cache in use, as float64 bits
	capacity *capacityState
	queue    *engineQueue

	// ID is the backend's human-readable name. It is unique in the fleet.
	ID string

	holdsRequests atomic.Bool
	hasTiers      atomic.Bool // as of the last Resize
	group         atomic.Pointer[string]
	wasSlow       atomic.Bool // see IsSlow; lets decisions skip the capacityState of other backends
	barred        atomic.Bool // also pads Backend to whole CPU cache lines, against false sharing
}

// Standing is a backend's health state. It decides whether the backend may be chosen.
type Standing uint32

// The standings of a backend. Only Available backends are eligible. If a model has none, the router tries another
// backend as a last resort (see Eligibility).
const (
	Available   Standing = iota
	Starting             // not yet probed
	Unhealthy            // health checks fail
	Broken               // its circuit breaker is open
	PodNotReady          // Kubernetes reports its pod as not ready, so it is not chosen even as a last resort
	Draining             // drained by the operator, and not chosen even as a last resort
)

var standingNames = [...]string{"available", "starting", "unhealthy", "broken", "pod_not_ready", "draining"}

// String returns the name that decisions and the status show.
func (s Standing) String() string { return standingNames[s] }

// NewBackend returns a backend with the standing Starting that belongs to no fleet. Fleet.Add also registers the
// backend.
func NewBackend(id string, number state.BackendNumber) *Backend {
	b := &Backend{ID: id, Number: number, queue: new(engineQueue), capacity: &capacityState{key: ring.Key(id)}}
	b.Describe(Capacity{})
	b.SetStanding(Starting)
	b.SetSpeed(1)
	return b
}

// Standing returns the last standing that was set. A new backend is Starting.
func (b *Backend) Standing() Standing { return Standing(b.standing.Load()) }

// SetStanding sets the standing for all later decisions.
func (b *Backend) SetStanding(s Standing) { b.standing.Store(uint32(s)) }

// Speed returns the relative speed that SetSpeed has set. An ordinary backend has 1.
func (b *Backend) Speed() float64 { return 1 / b.Slowness() }

// Slowness returns 1/Speed, the factor by which decisions multiply the backend's load.
func (b *Backend) Slowness() float64 { return math.Float64frombits(b.slow.Load()) }

// SetSpeed sets the relative speed, clamped to [0.01, 1000]. Load costs less on a faster backend. During a slow start,
// the speed grows gradually to the backend's weight.
func (b *Backend) SetSpeed(s float64) {
	if !(s >= 0.01) {
		s = 0.01
	}
	b.slow.Store(math.Float64bits(1 / min(s, 1000)))
	if b.capacity != nil { // nil in a Backend that was created as a struct literal
		publishSlots(b)
	}
}

// SetPrecise sets whether the KV index covers the backend. If it does, the index alone determines what is cached there,
// and a prefix that no KV event has reported counts as not cached.
func (b *Backend) SetPrecise(on bool) { b.precise.Store(on) }

// Precise reports whether the KV index covers the backend.
func (b *Backend) Precise() bool { return b.precise.Load() }

// SetRemote sets whether the backend is in a different zone than this node.
func (b *Backend) SetRemote(on bool) { b.remote.Store(on) }

// Remote reports whether the backend is in a different zone than this node.
func (b *Backend) Remote() bool { return b.remote.Load() }

// Bypass returns the number of requests on the engine that no gateway node has reserved.
func (b *Backend) Bypass() int64 { return b.bypass.Load() }

const (
	// crowdedUsage is the KV cache usage above which memory may soon limit an engine: requests then wait for others to
	// end, although compute is available.
	crowdedUsage = 0.5
	// MaxRunning is an upper bound on the number of requests that any engine runs concurrently.
	MaxRunning = 1 << 20
)

// SetUsage records the fraction of the KV cache that is in use, from 0 to 1, and the number of running requests. Above
// crowdedUsage, it extrapolates how many concurrent requests fit into the cache.
func (b *Backend) SetUsage(usage float64, running int64) {
	b.usage.Store(math.Float64bits(min(max(usage, 0), 1)))
	room := int64(0)
	if usage > crowdedUsage && running > 0 {
		room = max(int64(cost.FullUsage*float64(min(running, MaxRunning))/min(usage, 1)), 1)
	}
	b.room.Store(int32(room))
}

// SetBypass records how many running and waiting requests the engine has reported in addition to the requests that the
// gateway had reserved at that moment. Each of them counts as one active request. A negative value counts as 0.
func (b *Backend) SetBypass(requests int64) { b.bypass.Store(max(requests, 0)) }

// NoteComputed records that the engine has computed a prompt, so its next metrics should differ from the last ones.
func (b *Backend) NoteComputed() {
	if computed := &b.capacity.freeze.hasComputed; !computed.Load() { // spares most requests a write to shared memory
		computed.Store(true)
	}
}

// HasFrozenMetrics reports whether the engine's metrics have stopped changing although it serves requests. Frozen
// metrics are not used to estimate slots or capacity.
func (b *Backend) HasFrozenMetrics() bool { return b.capacity.freeze.isFrozen() }

// capacityState has a backend's description, and the estimates that traffic has added to it.
type capacityState struct {
	fleet     *Fleet                   // nil for a backend without a fleet
	described atomic.Pointer[Capacity] // never nil; the Capacity is immutable
	size      cacheSize
	keptShare average.Mean // see KeptShare
	flushes   flushWatch
	oldMisses oldMisses
	occupancy SlotCache
	ranks     RankLoads
	// tokensPerCheckpoint is the average number of prompt tokens per checkpoint: see CountCheckpoints.
	tokensPerCheckpoint average.Mean
	hits                hitWatch
	// countsCached is true once a response has reported more than 0 cached tokens.
	countsCached atomic.Bool
	// hitStep is the greatest common divisor of the lengths of all partial cache hits, in tokens. It is 0 before the
	// first one.
	hitStep    atomic.Int64
	hitsDiffer atomic.Bool // the hits in hitStep had at least two different lengths
	// sessionModel is the model of the sessions that are admitted here, or nil. If there are several models, it is the
	// most recent one with a known prefill speed.
	sessionModel atomic.Pointer[Model]
	// keepsSeveralModels is true once any description has had Capacity.KeepsSeveralModels.
	keepsSeveralModels atomic.Bool
	// hasSeveralModels is set by SetSeveralModels. While it is true, lastModel is the model of the latest request, or
	// nil.
	hasSeveralModels atomic.Bool
	lastModel        atomic.Pointer[Model]
	// timesPrefill is true once a response has reported its prefill time.
	timesPrefill atomic.Bool
	slowness     estimate.Slowness
	freeze       freezeDetector
	// hadContextWait is the flag that TakeContextWait reads and clears.
	hadContextWait atomic.Bool
	// key identifies the backend in a grant of the admission scheduler.
	key     uint64
	account Account
}

// Describe records what the configuration and the engine report about the backend. It retains c.Loaded without copying
// it. Afterwards, call Router.SetCache with c.Tokens to set the mirror's size.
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

// SetGroup sets the backend's group, or "" for none. The router does not read the group. Its caller excludes the
// backends of other groups.
func (b *Backend) SetGroup(name string) { b.group.Store(&name) }

// Group returns what SetGroup has set.
func (b *Backend) Group() string {
	if name := b.group.Load(); name != nil {
		return *name
	}
	return ""
}

// SetLockstep sets the name of the group of backends with which this one runs every decode step together, or "" for
// none. Such a group is paced as one engine.
func (b *Backend) SetLockstep(name string) {
	a := b.Account()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pace.lockstep = name
}

// HasSlotsPerModel returns Capacity.SlotsPerModel.
func (b *Backend) HasSlotsPerModel() bool { return b.Described().SlotsPerModel }

// LoadsOnDemand reports whether the engine loads models on demand, as shown by its list of the models that are in
// memory.
func (b *Backend) LoadsOnDemand() bool { return b.Described().Loaded.From != "" }

// Account returns this node's reservations of b's capacity.
func (b *Backend) Account() *Account { return &b.capacity.account }

// SlotCache returns the prompts that this node has sent to b's slots.
func (b *Backend) SlotCache() *SlotCache { return &b.capacity.occupancy }

// RankLoads returns the loads of b's data-parallel ranks.
func (b *Backend) RankLoads() *RankLoads { return &b.capacity.ranks }

// GrantKey returns the key that identifies b in a grant of the admission scheduler.
func (b *Backend) GrantKey() uint64 { return b.capacity.key }

// CacheUsage returns the fraction of the KV cache in use, as recorded by SetUsage.
func (b *Backend) CacheUsage() float64 { return math.Float64frombits(b.usage.Load()) }

// MirrorBlocks returns the size limit of b's mirror in blocks, or 0 if it has none.
func (b *Backend) MirrorBlocks() int64 { return int64(b.mirror.Load()) }

// SlotCount returns the number of requests that b runs concurrently, or 0 if unknown.
func (b *Backend) SlotCount() int { return int(b.slots.Load()) }

// SlotSeconds returns the average time between the ends of two requests while all slots are busy.
func (b *Backend) SlotSeconds() *average.Mean { return &b.queue.secondsPerSlot }

// IsSlotted reports whether b has a slot cache (CacheSlots).
func (b *Backend) IsSlotted() bool { return b.slotted.Load() }

// IsSlow reports whether b's measured slowness was above 1 after its last measured response.
func (b *Backend) IsSlow() bool { return b.wasSlow.Load() }

// ReportsHits reports whether any response has had more than 0 cached tokens.
func (b *Backend) ReportsHits() bool { return b.capacity.countsCached.Load() }

// ReportsPrefillTime reports whether any response has included its prefill time.
func (b *Backend) ReportsPrefillTime() bool { return b.capacity.timesPrefill.Load() }

// NotePrefillTime makes ReportsPrefillTime true.
func (b *Backend) NotePrefillTime() { b.capacity.timesPrefill.Store(true) }

// AssumeLoaded counts a model as loaded until the next Describe. The model replaces the other loaded models, unless b
// can keep several in memory.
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

// HasLoaded reports whether b has a model in memory. It is true if the engine does not report its loaded models.
func (b *Backend) HasLoaded(model string) bool {
	loaded := b.Described().Loaded
	return loaded.From == "" || slices.Contains(loaded.Value, model)
}

// SetSeveralModels sets whether the engine lists several base models. If such an engine does not report which models
// are loaded, it may have only the last served model in memory, as mlx-lm does.
func (b *Backend) SetSeveralModels(on bool) {
	b.capacity.hasSeveralModels.Store(on)
	if f := b.Fleet(); on && f != nil {
		f.hadSeveralModels.Store(true)
	}
}

// NoteLastModel records that b receives a request for the model m.
func (b *Backend) NoteLastModel(m *Model) {
	if b.capacity.hasSeveralModels.Load() {
		b.capacity.lastModel.Store(m)
	}
}

// MaySwapModel reports whether b may have to load m, for an engine with several models that does not report which are
// loaded. evicts is true if b is known to have served another model last.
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

// Eligibility ranks backends by how well they can take a request. A lower value is better, and a request goes only to
// the candidates with the best value. Routing, the queue, retries and fallback models all use it.
type Eligibility uint8

// The values between Eligible and Ineligible are the last resorts.
const (
	// Eligible backends are in service.
	Eligible Eligibility = iota
	// LastResortFailing backends pass their health checks, but their circuit breaker is open.
	LastResortFailing
	// LastResortDown backends are unhealthy or not checked yet, and may have recovered.
	LastResortDown
	// LastResortHolding backends accept a request but do not respond: see SetHoldsRequests.
	LastResortHolding
	// Ineligible backends do not get the request.
	Ineligible
)

// SetHoldsRequests sets whether the engine would leave a request waiting, because it is asleep, paused or stalled. It
// matters only while the backend is Unhealthy or Starting.
func (b *Backend) SetHoldsRequests(on bool) { b.holdsRequests.Store(on) }

// SetBarred sets whether the engine's responses may be wrong. A barred backend gets no request, even as a last resort
// or if the request is pinned to it. The flag matters only while the backend is not Available.
func (b *Backend) SetBarred(on bool) { b.barred.Store(on) }

// IsBarred returns what SetBarred has set.
func (b *Backend) IsBarred() bool { return b.barred.Load() }

// Eligibility returns b's eligibility for the first attempt of a request that is not pinned to a backend.
func (b *Backend) Eligibility() Eligibility {
	switch standing := b.Standing(); {
	case standing == Available:
		return Eligible
	case standing == Draining, standing == PodNotReady, b.IsBarred():
		return Ineligible
	case standing == Broken:
		return LastResortFailing
	case b.holdsRequests.Load():
		return LastResortHolding
	}
	return LastResortDown
}

// Role is a backend's role in disaggregated prefill.
type Role uint8

// The roles. RoleBoth and RoleDecode generate responses, either alone or after a RolePrefill backend has computed the
// prompt. RolePrefill gets a whole request only if no other backend is left.
const (
	RoleBoth Role = iota
	RolePrefill
	RoleDecode
)

var roleNames = [...]string{"both", "prefill", "decode"}

// String returns the name that the configuration and the status use.
func (r Role) String() string { return roleNames[r] }

// ParseRole returns the role with the given name, or false for an unknown name.
func ParseRole(name string) (Role, bool) {
	i := slices.Index(roleNames[:], name)
	return Role(max(i, 0)), i >= 0
}

// Transfer determines with which backends an engine can exchange KV cache. The zero value means with none.
type Transfer struct {
	// Group is equal for compatible engines, which have the same transfer protocol and version.
	Group string
	// Required is true if the engine cannot serve a request alone, like an SGLang engine with a role.
	Required bool
}

// pairing is a backend's configuration for disaggregated prefill.
type pairing struct {
	role     Role
	transfer Transfer
}

// SetRole sets the backend's role in disaggregated prefill for all later decisions.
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

// AnswersAlone reports whether the backend is meant to serve both prefill and decode of a request.
func (b *Backend) AnswersAlone() bool {
	p := b.pairing.Load()
	return p == nil || p.role != RolePrefill && !p.transfer.Required
}

// IsPrefillEngine reports whether b has RolePrefill.
func (b *Backend) IsPrefillEngine() bool {
	role, _ := b.Role()
	return role == RolePrefill
}

// RoleWithPartner returns the role that the admission scheduler gives an engine with the transfer t, when a compatible
// prefill engine exists.
func (f *Fleet) RoleWithPartner(t Transfer) admission.Role {
	switch {
	case t.Required || f.cfg.SplitsAlways:
		return admission.Decode
	case f.cfg.SplitsNever:
		return admission.Whole
	}
	return admission.Either
}

// SplitsAll reports whether prefill engines compute all prompts of a model that has these backends. In that case, only
// the caches of the prefill engines can save work.
func (f *Fleet) SplitsAll(members []*Backend) bool {
	return slices.ContainsFunc(members, (*Backend).IsPrefillEngine) &&
		(f.cfg.SplitsAlways || !slices.ContainsFunc(members, (*Backend).AnswersAlone))
}
