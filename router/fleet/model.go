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

// Model is what answers have taught of one model.
type Model struct {
	estimate.Model
	// Survival is for caches that keep one prompt in each slot: how often a conversation was still cached, by what should have overwritten
	// it.
	Survival [overwriteCauses]average.Mean
	repeats  modelRepeats
	Pauses   Pauses
	// fastest is the estimate.Slowness.Excess of its fastest backend, as float64 bits.
	fastest atomic.Uint64
	// UnstreamedUntil is the time up to which unstreamed answers may be running.
	UnstreamedUntil atomic.Int64
	// KeepsSystemUntil is the time up to which its engines are known to leave late system messages in their place.
	KeepsSystemUntil atomic.Int64
	// KeepsToolsUntil is the time up to which a choice of tools is known to cost no cache: the engines ignore it, or each turn has the same.
	KeepsToolsUntil atomic.Int64
	// HasNarrowedTools says that a request has had such a choice.
	HasNarrowedTools atomic.Bool
	// Evictions is how often a follow-up misses an expected hit although no template has changed it.
	Evictions average.Mean
	// DroppedHits is how often a conversation that a mirror had evicted was still in that backend's cache.
	DroppedHits average.Mean
	// ComputedShare is the prefill that engines have computed, as a fraction of the prefill that was reserved for those requests.
	ComputedShare average.Mean
	// CachedAnswer is the share of the previous answer that a follow-up finds in the cache.
	CachedAnswer average.Mean
	// NewText is how dense the part of a prompt is that no earlier request had, by the kind of prompt.
	NewText struct {
		// These have its tokens per byte as a multiple of those of the text before it.
		FirstTurns, FollowUps Densities
		// This has its tokens per byte, behind a stored history.
		StoredTurns Densities
	}
	// NewHeads is the share of the turns behind a stored history whose tools or system text differ from the last turn's.
	NewHeads average.Mean
	// Lacked is the share of a conversation's tokens that its engine had evicted, by what the block map believed: that it held them, that
	// they had only expired, or that they were evicted. No decision reads it.
	Lacked struct{ Held, Expired, Evicted average.Mean }
}

// Densities has one density for prompts with media, and one for the others.
type Densities struct{ Text, Media average.Mean }

// unknownModel has the defaults of all estimates, and learns nothing.
var unknownModel Model

// PrefillSpeed is in bytes of CBR a second.
func (m *Model) PrefillSpeed() Sourced[float64] {
	rate, learned := m.PrefillRate()
	if learned {
		return Sourced[float64]{rate, FromTraffic}
	}
	return Sourced[float64]{rate, FromDefault}
}

// maxMoveSeconds is the prefill up to which a conversation gives up its cache to join the others of its priority.
const maxMoveSeconds = 0.25

// BytesWorthKeeping is the cached prompt in bytes of CBR from which a conversation stays on its backend while streams gather.
func (m *Model) BytesWorthKeeping() int64 { return int64(maxMoveSeconds * m.PrefillSpeed().Value) }

// SlownessOf returns how many times as long b takes as an ordinary backend. A configured weight or a slow start sets a Slowness other than
// 1, and that holds. For any other backend it is what its answers have shown, against those of the model's fastest backend.
func (m *Model) SlownessOf(b *Backend, now time.Duration) float64 {
	if set := b.Slowness(); set != 1 {
		return set
	}
	return b.capacity.slowness.At(now, math.Float64frombits(m.fastest.Load()))
}

// FindFastest updates fastest from the model's available members without a weight. It stops at the first one that
// takes the expected time, so it rarely looks at many.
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

// LearnSlowness counts that b took so many seconds where an ordinary backend takes `ordinary`. weight is that of this sample. It does
// nothing for a backend whose speed is set.
func (b *Backend) LearnSlowness(seconds, ordinary, weight float64, now time.Duration) {
	if b.Slowness() == 1 {
		b.capacity.slowness.Add(seconds, ordinary, weight, now)
		b.wasSlow.Store(b.capacity.slowness.At(now, 0) > 1)
	}
}

// NoteSessionModel records that a session of m has its place on b.
func (b *Backend) NoteSessionModel(m *Model) {
	if _, learned := m.PrefillRate(); learned || b.capacity.sessionModel.Load() == nil {
		b.capacity.sessionModel.Store(m)
	}
}

// SessionModel returns the model whose estimates hold for the sessions on backends. A pool's name can't tell it: that may
// be of a side of a trial, or of a model that no request names.
func SessionModel(backends ...*Backend) *Model {
	for _, b := range backends {
		if m := b.capacity.sessionModel.Load(); m != nil {
			return m
		}
	}
	return &unknownModel
}

// SavesPrompts reports whether the backend keeps prompts beside its slots, as it tells or as its answers show.
func (b *Backend) SavesPrompts() bool {
	return b.Described().SavesSlots || b.capacity.occupancy.Saved.With(0, 1) > 0.5
}

// Pauses is pace.Pauses behind a lock.
type Pauses struct {
	mu     sync.Mutex
	pauses pace.Pauses
}

// Longest returns for how long conversations pause between turns at most.
func (p *Pauses) Longest(now time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pauses.Longest(now)
}

// AddHit is as in pace.Pauses.
func (p *Pauses) AddHit(pause, now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pauses.AddHit(pause, now)
}

// AddMiss is as in pace.Pauses.
func (p *Pauses) AddMiss(now time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pauses.AddMiss(now)
}

// maxModels bounds how many models have a value of their own. Models come from
// configuration and from the engines, never from clients; adapters that come
// and go for months are why there is a bound.
const maxModels = 4096

// ByModel has one value for each model's name. It is safe for concurrent use.
type ByModel[T any] struct {
	newValue func(model string) *T
	shared   *T

	mu     sync.RWMutex
	byName map[string]*T
}

// NewByModel returns a table that calls newValue at a model's first use. The models beyond 4,096 share one value, made for the name "".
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
