package router

import (
	"cmp"
	"math"
	"sync/atomic"

	"kvca/router/internal/estimate"
)

// CacheKind says how an engine keeps prompts.
type CacheKind string

// The kinds of cache.
const (
	// CacheBlocks stores a prefix once, and keeps all its continuations until they are evicted.
	CacheBlocks CacheKind = "blocks"
	// CacheCheckpoints is CacheBlocks with Layout.Checkpoints. How much it holds depends on the prompts.
	CacheCheckpoints CacheKind = "checkpoints"
	// CacheTiers is either of those with CPU memory or storage behind the GPU.
	CacheTiers CacheKind = "tiers"
	// CacheSlots holds one whole prompt in each slot, and the next prompt overwrites it.
	CacheSlots CacheKind = "slots"
)

// Origin says where a value of a Capacity is from.
type Origin string

// The origins of a value.
const (
	FromConfig    Origin = "configured" // a key of the backend
	FromEngine    Origin = "engine"     // its metrics or properties
	FromTraffic   Origin = "learned"    // its answers and its queue
	FromMaxActive Origin = "max-active" // Router.SetMaxActive
	FromDefault   Origin = "assumed"    // what is usual for such an engine
)

// Sourced is a value with its origin. The zero value means unknown.
type Sourced[T any] struct {
	Value T      `json:"value"`
	From  Origin `json:"from"`
}

// Count returns n with its origin, or unknown if n is not positive.
func Count(n int, from Origin) Sourced[int] {
	if n <= 0 {
		return Sourced[int]{}
	}
	return Sourced[int]{n, from}
}

// Capacity describes what a backend can hold and do. The zero value is a cache of blocks of which
// nothing else is known.
type Capacity struct {
	Kind Sourced[CacheKind] `json:"kind"`
	// Tokens is the size of the cache. Answers correct it, unless it is configured.
	Tokens Sourced[int] `json:"tokens,omitzero"`
	// GPUTokens is the size of the first tier; 0 is unknown. With full attention, Tokens can't be less. With
	// checkpoints an engine tells it for its longest prompts, and Router.Capacity for those that it gets.
	GPUTokens int `json:"gpu_tokens,omitempty"`
	// Layout describes a cache of shared blocks further.
	Layout Layout `json:"layout,omitzero"`
	// Slots is how many requests the engine runs at once.
	Slots Sourced[int] `json:"slots,omitzero"`
	// SharedContext is how many tokens all running requests may have together before they fail.
	SharedContext Sourced[int] `json:"shared_context,omitzero"`
	// SavesSlots says that the engine may save a slot's prompt before it overwrites it.
	SavesSlots bool `json:"saves_slots,omitempty"`
	// Prefill is the speed in prompt tokens a second. Only Router.Capacity sets it.
	Prefill Sourced[int] `json:"prefill_tokens_per_s,omitzero"`
	// Slowness is how many times as long the backend takes as the fast ones, by its answers. It is 0 for an ordinary
	// backend, and for one with a weight. Only Router.Capacity sets it.
	Slowness float64 `json:"slowness,omitempty"`
	// AnswerTokens is the mean length of an answer. Only Router.Capacity sets it.
	AnswerTokens Sourced[int] `json:"answer_tokens,omitzero"`
	// ContextPerPrefill is how many tokens of context slow a step by the time of one prompt token. Only
	// Router.Capacity sets it.
	ContextPerPrefill Sourced[int] `json:"context_per_prefill_token,omitzero"`
	// Loaded lists the models in memory. If it is unknown, all count as loaded.
	Loaded Sourced[[]string] `json:"loaded_models,omitzero"`
	// NoAutoload says that a request for any other model fails.
	NoAutoload bool `json:"no_autoload,omitempty"`
	// MaxAdapters is how many LoRA adapters the engine keeps in memory; 0 is unknown.
	MaxAdapters int `json:"max_adapters,omitempty"`
}

// assumedTierFactor is the size of a cache with tiers of unknown size, as a multiple of the GPU's.
const assumedTierFactor = 4

// capacityState is what a backend was described as, and what traffic has added to that.
type capacityState struct {
	described atomic.Pointer[Capacity] // never nil; the value is never changed
	size      cacheSize
	occupancy occupancy
	ranks     rankLoads
	// ownTokens is the mean length of prompts without their shared prefix, in a cache with checkpoints.
	ownTokens estimate.Mean
	// countsCached says that an answer has reported cached tokens.
	countsCached atomic.Bool
	// hitStep divides the tokens of all hits that ended before their prompt did. It is 0 until there was one.
	hitStep atomic.Int64
	// sessionModel is the model whose sessions have their places here, or nil. Of several it is the latest with a known speed.
	sessionModel atomic.Pointer[model]
	// timesPrefill says that answers report the time of their prefill.
	timesPrefill atomic.Bool
	slowness     estimate.Slowness
	// waiters counts the requests of this node that wait for a slot of just this backend.
	waiters atomic.Int64
	// key names the backend in a grant.
	key     uint64
	account roomAccount
}

// Describe records what configuration and engine say of the backend, and keeps c.Loaded. Call
// Router.SetCache with c.Tokens afterwards, which sizes the mirror.
func (b *Backend) Describe(c Capacity) {
	b.capacity.described.Store(&c)
	b.slotted.Store(c.Kind.Value == CacheSlots)
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	b.publishSlots()
}

func (b *Backend) described() *Capacity { return b.capacity.described.Load() }

// SetMaxActive tells how many slots a backend of speed 1 has for requests with Request.NeedsSlot; 0 is no
// limit. It also stands for the slots of engines that tell none. See also AutoMaxActive.
func (r *Router) SetMaxActive(requests int) { r.maxActive.Store(int64(requests)) }

// admitted is b's share of the requests that the gateway admits, 0 without such a number.
func (r *Router) admitted(b *Backend) int {
	return int(min(math.Ceil(float64(max(r.maxActive.Load(), 0))*b.Speed()), maxRunning))
}

// slotsOf returns the best knowledge of b's slots.
func (r *Router) slotsOf(b *Backend) Sourced[int] {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	slots := b.knownSlots()
	admitted := r.admitted(b)
	if (slots.From == "" || slots.From == FromDefault) && b.queue.peak <= int64(admitted) {
		return cmp.Or(Count(admitted, FromMaxActive), slots)
	}
	return slots
}

// Capacity returns the description of b that decisions go by, with the estimates for one of its models.
func (r *Router) Capacity(b *Backend, model string) Capacity {
	c := *b.described()
	c.Tokens = b.cacheTokens()
	c.Slots = r.slotsOf(b)
	c.Kind = cmp.Or(c.Kind, Sourced[CacheKind]{CacheBlocks, FromDefault})
	c.GPUTokens = b.gpuTokens()
	switch {
	case c.Kind.Value != CacheBlocks && c.Kind.Value != CacheCheckpoints:
	case b.hasTiers():
		c.Kind = Sourced[CacheKind]{CacheTiers, FromTraffic}
	case c.Kind.Value == CacheCheckpoints:
		c.GPUTokens = c.Tokens.Value
	}
	m := r.models.get(model)
	speed := m.prefillSpeed()
	slowness := m.slownessOf(b, r.now())
	c.Prefill = Count(int(speed.Value/slowness/m.BytesPerToken()), speed.From)
	if b.slowness() == 1 && slowness > 1 {
		c.Slowness = slowness
	}
	c.AnswerTokens = roundedCount(m.Answers.Mean())
	c.ContextPerPrefill = roundedCount(1/m.Snapshot().ContextShare, m.KnowsSteps())
	return c
}

// roundedCount is an estimate as a count of at least 1.
func roundedCount(value float64, learned bool) Sourced[int] {
	n := max(int(math.Round(value)), 1)
	if learned {
		return Count(n, FromTraffic)
	}
	return Count(n, FromDefault)
}
