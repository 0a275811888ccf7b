package fleet

// Capacity describes a backend's cache, concurrency, speed and loaded models. The zero value is a block cache about
// which nothing else is known.
type Capacity struct {
	Kind Sourced[CacheKind] `json:"kind"`
	// Tokens is the size of the cache, including offloaded KV cache. Responses correct it, unless it is configured.
	Tokens Sourced[int] `json:"tokens,omitzero"`
	// GPUTokens is the size of the cache on the GPU, or 0 if unknown. With full attention, Tokens cannot be smaller.
	// With checkpoints, an engine reports this size for its longest prompts, and Router.Capacity returns it for the
	// prompts that the engine really receives.
	GPUTokens int `json:"gpu_tokens,omitempty"`
	// HasFurtherTier is true if the engine also offloads to a tier of unknown size, such as a disk, that Tokens does
	// not include.
	HasFurtherTier bool `json:"-"`
	// PrefixCachingOff is true if the engine reports that prefix caching is disabled.
	PrefixCachingOff bool `json:"-"`
	// Layout has the details of a block cache.
	Layout Layout `json:"layout,omitzero"`
	// Slots is the number of requests that the engine runs concurrently.
	Slots Sourced[int] `json:"slots,omitzero"`
	// SlotsPerModel is true if Slots applies to each model separately.
	SlotsPerModel bool `json:"slots_per_model,omitempty"`
	// ModelSlots overrides Slots for the models that are known to have their own number of slots. It applies only with
	// SlotsPerModel. If Slots is configured, the lower of the two numbers is used.
	ModelSlots map[string]int `json:"model_slots,omitempty"`
	// SharedContext is the total number of tokens that all running requests may have. Beyond it, requests fail.
	SharedContext Sourced[int] `json:"shared_context,omitzero"`
	// SavesSlots is true if the engine may save a slot's prompt before overwriting it.
	SavesSlots bool `json:"saves_slots,omitempty"`
	// Prefill is the prefill speed in tokens per second. Only Router.Capacity sets it.
	Prefill Sourced[int] `json:"prefill_tokens_per_s,omitzero"`
	// Slowness is the measured factor by which the backend takes longer than the model's fast backends. It is 0 for an
	// ordinary backend, and for a backend with a weight. Only Router.Capacity sets it.
	Slowness float64 `json:"slowness,omitempty"`
	// AnswerTokens is the mean length of a response. Only Router.Capacity sets it.
	AnswerTokens Sourced[int] `json:"answer_tokens,omitzero"`
	// ContextPerPrefill is the number of context tokens that lengthen a decode step by the prefill time of one token.
	// Only Router.Capacity sets it.
	ContextPerPrefill Sourced[int] `json:"context_per_prefill_token,omitzero"`
	// Loaded lists the models in memory. If the list is unknown, all models count as loaded.
	Loaded Sourced[[]string] `json:"loaded_models,omitzero"`
	// KeepsSeveralModels is true if the engine can have several models in memory. Until a description has set it,
	// loading one model is assumed to evict the others.
	KeepsSeveralModels bool `json:"-"`
	// NoAutoload is true if a request for a model that is not loaded fails.
	NoAutoload bool `json:"no_autoload,omitempty"`
	// MaxAdapters is the number of LoRA adapters that the engine keeps in memory, or 0 if unknown.
	MaxAdapters int `json:"max_adapters,omitempty"`
}

// CacheKind is the way in which an engine caches prompts.
type CacheKind string

// The kinds of cache.
const (
	// CacheBlocks stores a prefix once, and keeps all its continuations until they are evicted.
	CacheBlocks CacheKind = "blocks"
	// CacheCheckpoints is CacheBlocks with Layout.Checkpoints. How many tokens fit depends on the lengths of the
	// prompts.
	CacheCheckpoints CacheKind = "checkpoints"
	// CacheTiers is CacheBlocks or CacheCheckpoints with offloading to CPU memory or storage.
	CacheTiers CacheKind = "tiers"
	// CacheSlots holds one whole prompt in each slot, and the next prompt overwrites it.
	CacheSlots CacheKind = "slots"
)

// Origin is where a value of a Capacity comes from.
type Origin string

// The origins of a value.
const (
	FromConfig    Origin = "configured" // the backend's configuration
	FromEngine    Origin = "engine"     // the engine's metrics or properties
	FromTraffic   Origin = "learned"    // the engine's responses and queue
	FromMaxActive Origin = "max-active" // Router.SetMaxActive
	FromDefault   Origin = "assumed"    // the usual value for this kind of engine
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

// AssumedTierFactor is the assumed size of a cache that offloads to a tier of unknown size, as a multiple of the
// largest reported size.
const AssumedTierFactor = 4

// Layout has the properties of a block cache that determine how long a hit can be, and how much memory a prompt takes.
// The zero value means full attention with small blocks.
type Layout struct {
	// BlockTokens is the engine's block size, and so the granularity of cache hits. It is 0 if unknown.
	BlockTokens int `json:"block_tokens,omitempty"`
	// Drafts is true if the engine uses speculative decoding, and so may recompute the last block of a hit.
	Drafts bool `json:"drafts,omitempty"`
	// Checkpoints is true if some layers have linear attention or a sliding window. A hit can then end only where the
	// state of these layers was saved, and each such checkpoint takes memory.
	Checkpoints bool `json:"checkpoints,omitempty"`
	// PoolTokens is the number of tokens that would fit on the GPU without checkpoints. 0 means Capacity.GPUTokens.
	PoolTokens int `json:"pool_tokens,omitempty"`
	// CheckpointTokens is the memory of one checkpoint, in tokens of the pool. It is 0 if unknown.
	CheckpointTokens int `json:"checkpoint_tokens,omitempty"`
	// MaxCheckpoints is the number of checkpoints that fit into a separate pool. It is 0 if there is none, or if it is
	// unknown.
	MaxCheckpoints int `json:"max_checkpoints,omitempty"`
}

// hasUnsizedTier reports whether the engine offloads to a tier whose size it does not report.
func (c *Capacity) hasUnsizedTier() bool {
	return c.Kind.Value == CacheTiers && (c.HasFurtherTier || c.Tokens.Value == c.GPUTokens)
}

// poolTokens returns the largest number of tokens that can fit on the GPU with any prompts, or 0 if unknown.
func (c *Capacity) poolTokens() int { return max(c.Layout.PoolTokens, c.GPUTokens) }

// memoryTokens returns the KV memory that all running requests share, in tokens, or 0 if unknown. Their checkpoints
// count against it too.
func (c *Capacity) memoryTokens() int {
	switch {
	case c.Kind.Value == CacheSlots:
		return c.SharedContext.Value
	case c.GPUTokens == 0 && c.Tokens.From == FromConfig:
		return c.Tokens.Value
	}
	return c.poolTokens()
}
