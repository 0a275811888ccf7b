package fleet

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/estimate"
	"kvca/router/queue/pace"
	"kvca/state/average"
)

// Model has the estimates for one model that are derived from its responses.
type Model struct {
	estimate.Model
	// Survival applies to slot caches. For each OverwriteCause, it is the probability that a conversation is still
	// cached although its slot should have been overwritten.
	Survival [overwriteCauses]average.Mean
	repeats  modelRepeats
	Pauses   Pauses
	// fastest is the estimate.Slowness.Excess of the model's fastest backend, as float64 bits.
	fastest atomic.Uint64
	// UnstreamedUntil is the time until which non-streaming requests may be running.
	UnstreamedUntil atomic.Int64
	// KeepsSystemUntil is the time until which the engines are trusted not to move later system messages to the start
	// of the prompt.
	KeepsSystemUntil atomic.Int64
	// KeepsToolsUntil is the time until which tool_choice is trusted to cause no cache misses, because the engines
	// ignore it or every turn has the same value.
	KeepsToolsUntil atomic.Int64
	// HasNarrowedTools is true once a request has restricted its tools with tool_choice.
	HasNarrowedTools atomic.Bool
	// Evictions is the miss rate of the follow-ups that no chat template can have changed.
	Evictions average.Mean
	// DroppedHits is the hit rate of the conversations that returned to a backend whose mirror had evicted them.
	DroppedHits average.Mean
	// ComputedShare is the prefill that engines have computed, as a fraction of the prefill that was reserved for those
	// requests.
	ComputedShare average.Mean
	// CachedAnswer is the probability that a follow-up's cache hit includes the previous response.
	CachedAnswer average.Mean
	// NewText has the density (tokens per byte) of the part of a prompt that no earlier request contained, by kind of
	// prompt.
	NewText struct {
		// FirstTurns and FollowUps are relative to the density of the preceding text.
		FirstTurns, FollowUps Densities
		// StoredTurns is in tokens per byte. It applies to turns that continue a history stored in the engine.
		StoredTurns Densities
	}
	// NewHeads is the fraction of the turns with a stored history whose tools or system prompt differ from the previous
	// turn.
	NewHeads average.Mean
	// Lacked is the fraction of a returning conversation's tokens that its engine had evicted. It is measured
	// separately by the conversation's state in the block map: present (Held), past its TTL (Expired), or Evicted. It
	// serves only to explain cache misses, and does not affect routing.
	Lacked struct{ Held, Expired, Evicted average.Mean }
}

// Densities has one density for prompts with only text, and one for prompts with media.
type Densities struct{ Text, Media average.Mean }

// unknownModel provides the default of every estimate. It is never updated.
var unknownModel Model

// PrefillSpeed returns the prefill speed in bytes per second.
func (m *Model) PrefillSpeed() Sourced[float64] {
	rate, learned := m.PrefillRate()
	if learned {
		return Sourced[float64]{rate, FromTraffic}
	}
	return Sourced[float64]{rate, FromDefault}
}

// maxMoveSeconds is the longest extra prefill that a conversation accepts in order to move to the engines of its
// priority class.
const maxMoveSeconds = 0.25

// BytesWorthKeeping returns the cached length in bytes above which a conversation stays on its backend, while the
// streams of its priority class are being gathered on fewer engines (see pace.Gather).
func (m *Model) BytesWorthKeeping() int64 { return int64(maxMoveSeconds * m.PrefillSpeed().Value) }

// SlownessOf returns the factor by which b takes longer than an ordinary backend. If a configured weight or a slow
// start has set Backend.Slowness to a value other than 1, that value is returned. Otherwise the result is measured from
// b's responses, relative to the model's fastest backend.
func (m *Model) SlownessOf(b *Backend, now time.Duration) float64 {
	if set := b.Slowness(); set != 1 {
		return set
	}
	return b.capacity.slowness.At(now, math.Float64frombits(m.fastest.Load()))
}

// FindFastest updates m.fastest from the model's available backends that have no weight. It stops at the first backend
// that is not slow, so it rarely examines many.
func (m *Model) FindFastest(members []*Backend, now time.Duration) {
	fastest := math.Inf(1)
	for _, b := range members {
		if b.Slowness() != 1 || b.Standing() != Available {
			continue
		}
		if !b.wasSlow.Load() {
			fastest = 0
			break
		}
		fastest = min(fastest, b.capacity.slowness.Excess(now))
	}
	if bits := math.Float64bits(fastest); !math.IsInf(fastest, 1) && bits != m.fastest.Load() {
		m.fastest.Store(bits)
	}
}

// LearnSlowness records that b took the given seconds for work that takes an ordinary backend `ordinary` seconds.
// weight is the sample's weight in the average. It does nothing if b's speed is set to a value other than 1.
func (b *Backend) LearnSlowness(seconds, ordinary, weight float64, now time.Duration) {
	if b.Slowness() == 1 {
		b.capacity.slowness.Add(seconds, ordinary, weight, now)
		b.wasSlow.Store(b.capacity.slowness.At(now, 0) > 1)
	}
}

// NoteSessionModel records that a session of the model m is admitted on b.
func (b *Backend) NoteSessionModel(m *Model) {
	if _, learned := m.PrefillRate(); learned || b.capacity.sessionModel.Load() == nil {
		b.capacity.sessionModel.Store(m)
	}
}

// SessionModel returns the model whose estimates apply to the sessions on the given backends. The pool's name cannot be
// used for this, because it may name one side of a canary, or a model that no request specifies.
func SessionModel(backends ...*Backend) *Model {
	for _, b := range backends {
		if m := b.capacity.sessionModel.Load(); m != nil {
			return m
		}
	}
	return &unknownModel
}

// SavesPrompts reports whether the backend keeps prompts outside its slots, according to its description or its
// responses.
func (b *Backend) SavesPrompts() bool {
	return b.Described().SavesSlots || b.capacity.occupancy.Saved.With(0, 1) > 0.5
}

// Pauses is a pace.Pauses that is safe for concurrent use.
type Pauses struct {
	mu     sync.Mutex
	pauses pace.Pauses
}

// Longest returns the estimate of the longest pause between the turns of a conversation.
func (p *Pauses) Longest(now time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pauses.Longest(now)
}

// AddHit counts a follow-up that hit the cache after a pause.
func (p *Pauses) AddHit(pause, now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pauses.AddHit(pause, now)
}

// AddMiss counts a follow-up that missed the cache.
func (p *Pauses) AddMiss(now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pauses.AddMiss(now)
}

// maxModels limits the number of models that have their own value. Model names come from the configuration and the
// engines, and never from clients. The limit is still needed, because adapters may be added and removed for months.
const maxModels = 4096

// ByModel maps each model name to a value. It is safe for concurrent use.
type ByModel[T any] struct {
	newValue func(model string) *T
	shared   *T

	mu     sync.RWMutex
	byName map[string]*T
}

// NewByModel returns a table that calls newValue on a model's first use. All models after the first 4,096 share one
// value, which is created for the name "".
func NewByModel[T any](newValue func(model string) *T) *ByModel[T] {
	return &ByModel[T]{newValue: newValue, shared: newValue(""), byName: make(map[string]*T)}
}

// Get returns the value of a model.
func (m *ByModel[T]) Get(model string) *T {
	m.mu.RLock()
	found := m.byName[model]
	m.mu.RUnlock()
	if found != nil {
		return found
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byName[model] == nil && len(m.byName) < maxModels {
		m.byName[model] = m.newValue(model)
	}
	return cmp.Or(m.byName[model], m.shared)
}
