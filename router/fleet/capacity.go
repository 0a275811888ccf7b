package fleet

// Capacity describes what a backend can hold and do. The zero value is a cache of blocks of which
// nothing else is known.
type Capacity struct {
	Kind Sourced[CacheKind] `json:"kind"`
	// Tokens is the size of the cache. Answers correct it, unless it is configured.
	Tokens Sourced[int] `json:"tokens,omitzero"`
	// GPUTokens is the size of the first tier; 0 is unknown. With full attention, Tokens can't be less. With
	// checkpoints an engine tells it for its longest prompts, and Router.Capacity for those that it gets.
	GPUTokens int `json:"gpu_tokens,omitempty"`
	// HasFurtherTier says that a tier of unknown size, such as a disk, lies behind those that Tokens counts.
	HasFurtherTier bool `json:"-"`
	// PrefixCachingOff says that the engine reports that it reuses no prompt.
	PrefixCachingOff bool `json:"-"`
	// Layout describes a cache of shared blocks further.
	Layout Layout `json:"layout,omitzero"`
	// Slots is how many requests the engine runs at once.
	Slots Sourced[int] `json:"slots,omitzero"`
	// SlotsPerModel says that each model has so many Slots of its own.
	SlotsPerModel bool `json:"slots_per_model,omitempty"`
	// ModelSlots has the slots of those models for which the engine is known to have a number of their own. It counts only with
	// SlotsPerModel. If Slots are configured, the lower number holds.
	ModelSlots map[string]int `json:"model_slots,omitempty"`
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
	// KeepsSeveralModels says that the engine can have several models in memory. Until a description has said so, loading one model is
	// taken to evict the others.
	KeepsSeveralModels bool `json:"-"`
	// NoAutoload says that a request for any other model fails.
	NoAutoload bool `json:"no_autoload,omitempty"`
	// MaxAdapters is how many LoRA adapters the engine keeps in memory; 0 is unknown.
	MaxAdapters int `json:"max_adapters,omitempty"`
}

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

// AssumedTierFactor is the size of a cache with tiers of unknown size, as a multiple of the largest size that is told.
const AssumedTierFactor = 4

// Layout is what decides how long a hit in a cache of shared blocks can be, and how much room a prompt
// takes. The zero value is full attention with small blocks.
type Layout struct {
	// BlockTokens is the step in which hits grow; 0 is unknown.
	BlockTokens int `json:"block_tokens,omitempty"`
	// Drafts says that the engine decodes speculatively, and may compute the last block of a hit again.
	Drafts bool `json:"drafts,omitempty"`
	// Checkpoints says that some layers have linear attention or a sliding window. A hit then ends where
	// their state was kept, and each such checkpoint takes room.
	Checkpoints bool `json:"checkpoints,omitempty"`
	// PoolTokens is how many tokens the GPU would hold without checkpoints; 0 is Capacity.GPUTokens.
	PoolTokens int `json:"pool_tokens,omitempty"`
	// CheckpointTokens is how many of those a checkpoint takes; 0 is unknown.
	CheckpointTokens int `json:"checkpoint_tokens,omitempty"`
	// MaxCheckpoints is the size of a separate pool for checkpoints; 0 is none or unknown.
	MaxCheckpoints int `json:"max_checkpoints,omitempty"`
}

// hasUnsizedTier reports whether the cache has a tier whose size the engine does not tell.
func (c *Capacity) hasUnsizedTier() bool {
	return c.Kind.Value == CacheTiers && (c.HasFurtherTier || c.Tokens.Value == c.GPUTokens)
}

// poolTokens is the most that the GPU can hold, whatever the prompts; 0 is unknown.
func (c *Capacity) poolTokens() int { return max(c.Layout.PoolTokens, c.GPUTokens) }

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
