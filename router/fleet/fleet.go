// Package fleet has the router's state for each backend and each model: what is configured, what the engine reports,
// and what is estimated from responses. It does not depend on the types of requests, and no other package takes its
// locks.
//
// All lengths are bytes of CBR, the router's canonical form of a prompt, unless they are called tokens. Most estimates
// are exponential moving averages (see package kvca/state/average). Package router explains the terms that all stages
// share.
//
// # Caches
//
// The block map is the gateway's estimate of all caches. One backend's part of it is that backend's mirror: the blocks
// that were sent to the backend, limited to the size of its cache. Mirrors converts that size from tokens to blocks.
//
// The size starts as the value that is configured or that the engine reports (Backend.Described). Identifiers call this
// value "told". Prompts that return to the same engine then correct the size. A prompt's depth is its LRU reuse
// distance (stack distance): how much the engine has received since the prompt's last use. An LRU cache hits exactly if
// the depth is at most the cache's size, so the depth at which hits turn into misses reveals the size. See Rau,
// "Properties and applications of the least-recently-used stack model", http://i.stanford.edu/TR/CSL-TR-77-139.html.
//
// Package ticket classifies each response as a hit or as one kind of miss. This classification is the Verdict. The
// following observations do not change the size:
//
//   - A hit that is longer than the previous prompt, because the engine has also cached its own output.
//   - A miss that a chat template, a missing checkpoint or a cache flush explains.
//   - A miss while older prompts still hit, or while recent prompts miss just as often. A full cache would evict the
//     oldest prompts first.
//   - A miss before the engine has received enough prompts to fill the size that it reports.
//
// Not every cache is a plain list of blocks:
//
//   - A tier is a level of the cache. Tiers behind the GPU hold KV cache that is offloaded to CPU memory or storage.
//   - A checkpoint is a saved state of the layers with linear attention or a sliding window. It takes memory in
//     addition to the tokens, and a hit on such a model can end only at a checkpoint.
//   - A slot cache, as in llama.cpp, keeps one whole prompt in each slot.
//
// # Capacity
//
// Identifiers use the word "room" for an engine's capacity, which consists of KV memory, prefill time and slots, and
// "book" for reserve. An argument named most is the value of --max-active: the limit on requests for a backend of speed
// 1, 0 for no limit, or AutoMaxActive. Only under AutoMaxActive does each request reserve all three resources in its
// backend's Account. In the other modes, only the number of slots is estimated.
//
// An account corrects its estimates with readings. A reading compares the reserved load with the engine's gauges, which
// are its metrics of running and waiting requests. For an engine without gauges, late requests reveal a queue. A
// request is late if its first output is overdue.
//
// A pacer throttles lower priority classes on an engine, so that the streams of higher classes meet their goal: the
// time per token that their tenant has asked for. Backends in lockstep run every decode step together, and so share one
// pacer.
//
// # Speed
//
// A backend's slowness is its time for some work, divided by the time that an ordinary backend needs. So a backend with
// a slowness of 2 takes twice as long. Backend.Slowness follows from the configured weight and from a slow start.
// Model.SlownessOf falls back to the slowness that is measured from responses.
package fleet

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/queue/room"
	"kvca/router/tables"
	"kvca/state"
)

// Config has the fields of router.Config that a Fleet reads.
type Config struct {
	MirrorShare               float64
	OnCacheLearned            func(s state.BackendNumber, tokens int64)
	SplitsAlways, SplitsNever bool
}

// Fleet is the set of backends and models of one router.
type Fleet struct {
	// Mirrors limits the block map to the size of each backend's cache.
	Mirrors Mirrors
	// Prefills ends prefills by timer, for requests whose output does not show when the prefill has ended.
	Prefills PrefillTimers

	cfg       Config
	tables    *tables.Tables
	registry  registry
	models    *ByModel[Model]
	pacers    pacers
	maxActive atomic.Int64
	// hadSeveralModels is true once Backend.SetSeveralModels(true) has been called for any backend.
	hadSeveralModels atomic.Bool
}

// New returns a fleet without backends.
func New(cfg Config, t *tables.Tables) *Fleet {
	f := &Fleet{Mirrors: Mirrors{cfg: cfg, tables: t}, cfg: cfg, tables: t, models: NewByModel(func(string) *Model { return new(Model) })}
	f.Prefills.fleet = f
	t.Loads.OnDrop(f.countOrphans)
	return f
}

// Fleet returns the fleet that b was added to, or nil if b was created directly with NewBackend.
func (b *Backend) Fleet() *Fleet { return b.capacity.fleet }

// MaySwapModels reports whether Backend.MaySwapModel can be true for any backend.
func (f *Fleet) MaySwapModels() bool { return f.hadSeveralModels.Load() }

// Model returns the estimates for the named model.
func (f *Fleet) Model(name string) *Model { return f.models.Get(name) }

// registry assigns backend numbers (Backend.Number), and finds backends by number or key. It assigns the lowest free
// number, so that tables that are indexed by these numbers stay small.
type registry struct {
	mu    sync.Mutex
	taken []bool
	full  int // all numbers below this one are taken

	backends sync.Map // of *Backend, by state.BackendNumber
	byKey    sync.Map // the same backends, by GrantKey
}

// backend returns the backend with the given number, or nil.
func (r *registry) backend(s state.BackendNumber) *Backend {
	found, _ := r.backends.Load(s)
	b, _ := found.(*Backend)
	return b
}

// ByNumber returns the backend with the given number, or nil.
func (f *Fleet) ByNumber(s state.BackendNumber) *Backend { return f.registry.backend(s) }

// ByKey returns the backend with the given GrantKey, or nil.
func (f *Fleet) ByKey(key uint64) *Backend {
	found, _ := f.registry.byKey.Load(key)
	b, _ := found.(*Backend)
	return b
}

func (r *registry) acquireNumber() (state.BackendNumber, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.full < len(r.taken) && r.taken[r.full] {
		r.full++
	}
	if r.full >= state.MaxBackends {
		return 0, fmt.Errorf("the limit of %d backends is reached: remove some", state.MaxBackends)
	}
	if r.full == len(r.taken) {
		r.taken = append(r.taken, false)
	}
	r.taken[r.full] = true
	return state.BackendNumber(r.full), nil
}

func (r *registry) releaseNumber(s state.BackendNumber) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.taken[s] = false
	r.full = min(r.full, int(s))
}

// Add registers a backend that has no load and no cached blocks. It fails if the fleet already has state.MaxBackends.
func (f *Fleet) Add(id string) (*Backend, error) {
	s, err := f.registry.acquireNumber()
	if err != nil {
		return nil, fmt.Errorf("add backend %s: %w", id, err)
	}
	f.tables.Loads.Reset(s)
	f.tables.Locations.Void(s)
	f.tables.Locations.SetMirror(s, 0)
	b := NewBackend(id, s)
	b.capacity.fleet = f
	f.registry.backends.Store(s, b)
	f.registry.byKey.Store(b.GrantKey(), b)
	publishSlots(b)
	return b, nil
}

// Remove deletes b's cached blocks from the block map and its load from the ledger, and frees its number.
func (f *Fleet) Remove(b *Backend) {
	b.SetStanding(Draining)
	b.Account().leaveLockstep(&f.pacers, b.GrantKey())
	f.tables.Locations.Void(b.Number)
	f.tables.Loads.Reset(b.Number)
	f.registry.backends.Delete(b.Number)
	f.registry.byKey.CompareAndDelete(b.GrantKey(), b)
	f.registry.releaseNumber(b.Number)
}

// Void deletes b's cached blocks from the block map.
func (f *Fleet) Void(b *Backend) { f.tables.Locations.Void(b.Number) }

// Active returns the number of requests that all nodes have reserved on b.
func (f *Fleet) Active(b *Backend) int64 { return f.tables.Loads.Load(b.Number).Active }

// SetMaxActive sets the limit on concurrent requests for a backend of speed 1: a number, 0 for no limit, or
// AutoMaxActive.
func (f *Fleet) SetMaxActive(requests int) {
	f.maxActive.Store(int64(requests))
	for _, b := range f.registry.backends.Range {
		publishSlots(b.(*Backend))
	}
}

// MaxActive returns the last argument of SetMaxActive.
func (f *Fleet) MaxActive() int { return int(f.maxActive.Load()) }

// IsAuto reports whether the limit is AutoMaxActive.
func (f *Fleet) IsAuto() bool { return f.maxActive.Load() == AutoMaxActive }

// Sequences returns b's active requests as the engine counts them, with one sequence for each input and choice.
func (f *Fleet) Sequences(b *Backend) int64 { return f.Active(b) + f.Occupancy(b).ExtraSequences }

// countOrphans counts the requests of an unresponsive peer as bypass traffic, because they keep running if the peer
// only hangs. Only scrapes can show when they end (see recordBypass), so it counts at most as many as were running at
// the last scrape.
func (f *Fleet) countOrphans(s state.BackendNumber, requests int64) {
	b := f.registry.backend(s)
	if b == nil {
		return
	}
	q := b.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	requests = min(requests, q.running)
	q.orphans.Add(requests)
	q.leastBypass = b.bypass.Add(requests)
	q.lastUnbooked = q.leastBypass
}

// Capacity returns b's description, completed with the estimates for b and for the model m.
func (f *Fleet) Capacity(b *Backend, m *Model) Capacity {
	c := *b.Described()
	c.Tokens = b.CacheTokens()
	c.Slots = publishSlots(b)
	c.Kind = cmp.Or(c.Kind, Sourced[CacheKind]{CacheBlocks, FromDefault})
	c.GPUTokens = b.gpuTokens()
	switch {
	case c.Kind.Value != CacheBlocks && c.Kind.Value != CacheCheckpoints:
	case b.HasTiers():
		c.Kind = Sourced[CacheKind]{CacheTiers, FromTraffic}
	case c.Kind.Value == CacheCheckpoints:
		c.GPUTokens = c.Tokens.Value
	}
	speed := m.PrefillSpeed()
	slowness := m.SlownessOf(b, f.tables.Now())
	c.Prefill = Count(int(speed.Value/slowness/m.BytesPerToken()), speed.From)
	if b.Slowness() == 1 && slowness > 1 {
		c.Slowness = slowness
	}
	c.AnswerTokens = roundedCount(m.Answers.Mean())
	c.ContextPerPrefill = roundedCount(1/m.Snapshot().ContextShare, m.KnowsSteps())
	return c
}

// roundedCount rounds an estimate to a count of at least 1, and adds its origin.
func roundedCount(value float64, learned bool) Sourced[int] {
	n := max(int(math.Round(value)), 1)
	if learned {
		return Count(n, FromTraffic)
	}
	return Count(n, FromDefault)
}

// On an engine without gauges, late requests are counted every LateInterval, so that peers have a recent count when
// they take their own readings. After every CountsPerReading counts, a reading is taken in place of a scrape.
const (
	LateInterval     = 250 * time.Millisecond
	CountsPerReading = 4
)

// LearnFromAnswers counts the late requests on each engine without gauges, and also takes a reading if isReadingDue. It
// does nothing without AutoMaxActive.
func (f *Fleet) LearnFromAnswers(isReadingDue bool) {
	if !f.IsAuto() {
		return
	}
	for _, found := range f.registry.backends.Range {
		b := found.(*Backend)
		if b.capacity.account.hasGauges.Load() {
			continue
		}
		f.countLate(b, f.tables.Now())
		if isReadingDue {
			f.takeReading(b, room.Reading{})
		}
	}
}

// takeReading completes a reading with the ledger's values, and updates b's capacity estimates and pacer from it.
func (f *Fleet) takeReading(b *Backend, reading room.Reading) {
	reading.At = f.tables.Now()
	f.Prefills.EndDueAt(reading.At)
	e := bookedRoom(b, new(f.Occupancy(b)))
	reading.Booked = f.tables.Loads.Totals(b.Number, 0).Novel // the time argument affects only ContextSeconds
	reading.Late = e.late
	a := &b.capacity.account
	a.mu.Lock()
	isPrefillOver := a.learner.Read(&e.Engine, &reading)
	a.mu.Unlock()
	if isPrefillOver {
		f.Prefills.endAllOn(b)
	}
	f.learnPace(b)
}

// learnPace lets b's pacer take a reading.
func (f *Fleet) learnPace(b *Backend) {
	f.ReadRoom(b) // passes the current load to the pacer
	a := b.Account()
	if p := a.pace.pacer.Load(); p != nil {
		a.SetPaceState(p.read(b.GrantKey()))
	}
}

// maxLateness is how long a request with a prefill timer counts as late. The time is limited because the response may
// simply be long, or an output parser may be buffering it.
const maxLateness = 4 * time.Second

// countLate updates which of the requests on b have missed the deadline for their first output, and so may be waiting
// in the engine's queue.
func (f *Fleet) countLate(b *Backend, now time.Duration) {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	for p := range a.prefills.all {
		isLate := p.HasDeadline && now > p.Deadline && (!p.IsTimed || now < p.Deadline+maxLateness) && !a.prefills.isOvertaken(p)
		if isLate != p.isLate {
			a.prefills.setLate(p, isLate)
			f.publishAccount(a, p.ID)
		}
	}
}

// SetLearnedCache adopts the cache size in tokens that a peer has estimated. It ignores an unknown backend.
func (f *Fleet) SetLearnedCache(s state.BackendNumber, tokens int64) {
	if b := f.registry.backend(s); b != nil {
		b.capacity.size.learned.Store(min(tokens, maxLearnedTokens))
		f.Mirrors.Resize(b, 0)
	}
}
