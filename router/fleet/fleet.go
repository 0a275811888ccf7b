// Package fleet is all that a router knows of its backends and models. It knows no request, and no other package takes its
// locks.
//
// Package router explains the terms that all stages share. Lengths are bytes of CBR, unless they are called tokens.
//
// # Caches
//
// A backend's mirror is the block map's estimate of its cache: the blocks that the backend was sent, up to the size of that
// cache. Mirrors turns that size from tokens into blocks. The size begins with what the engine and the settings say
// (Backend.Described), and the prompts that return to the engine correct it. These change no size:
//
//   - A hit that is longer than the last prompt, because the engine has cached its own answer too.
//   - A miss that a chat template, a missing checkpoint or a flush explains.
//   - A miss while older prompts still hit, or while recent ones miss just as often. A lack of room would take the oldest first.
//   - A miss before the engine has been sent enough to fill the size that it tells.
//
// Not every cache is a plain list of blocks. A tier is CPU memory or storage behind the GPU. A checkpoint is a saved state of
// layers with linear attention or a sliding window: it takes room beside the tokens, and a hit can end there. A cache of slots,
// as in llama.cpp, keeps one whole prompt in each slot.
//
// # Room
//
// Room is KV memory, time for prefill, and slots. An argument named most is the value of --max-active: the requests for a backend
// of speed 1, 0 for no limit, or AutoMaxActive. Only under AutoMaxActive is each request booked against all three, in its
// backend's Account. In the other modes only the slots are learned.
//
// An account learns from readings, which compare what is booked with the engine's gauges: its metrics of running and waiting
// requests. Without gauges, late requests show a queue: those whose first output is overdue.
//
// A pacer limits the work of lower priorities on an engine, so that the streams of higher ones keep their goal: the time per
// token that their tenant asks for. Backends in lockstep take every step together, and so share one pacer.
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

// Fleet is the backends of one router.
type Fleet struct {
	// Mirrors sizes what the block map keeps of each cache.
	Mirrors Mirrors
	// Prefills ends the prefills whose end no output has shown.
	Prefills PrefillTimers

	cfg       Config
	tables    *tables.Tables
	registry  registry
	models    *ByModel[Model]
	pacers    pacers
	maxActive atomic.Int64
	// hadSeveralModels says that Backend.SetSeveralModels was ever on.
	hadSeveralModels atomic.Bool
}

// New returns a fleet without backends.
func New(cfg Config, t *tables.Tables) *Fleet {
	f := &Fleet{Mirrors: Mirrors{cfg: cfg, tables: t}, cfg: cfg, tables: t, models: NewByModel(func(string) *Model { return new(Model) })}
	f.Prefills.fleet = f
	t.Loads.OnDrop(f.countOrphans)
	return f
}

// Fleet returns the fleet that has added b, or nil for a backend of NewBackend.
func (b *Backend) Fleet() *Fleet { return b.capacity.fleet }

// MaySwapModels is false if MaySwapModel is for all backends.
func (f *Fleet) MaySwapModels() bool { return f.hadSeveralModels.Load() }

// Model returns what answers have taught of a model.
func (f *Fleet) Model(name string) *Model { return f.models.Get(name) }

// registry hands out the numbers of backends (Backend.Number), the lowest free one first, so that tables indexed by them stay
// short.
type registry struct {
	mu    sync.Mutex
	taken []bool
	full  int // all numbers below this one are taken

	backends sync.Map // of *Backend, by state.BackendNumber
	byKey    sync.Map // the same by GrantKey
}

// backend returns the backend with a number, or nil.
func (r *registry) backend(s state.BackendNumber) *Backend {
	found, _ := r.backends.Load(s)
	b, _ := found.(*Backend)
	return b
}

// ByNumber returns the backend with a number, or nil.
func (f *Fleet) ByNumber(s state.BackendNumber) *Backend { return f.registry.backend(s) }

// ByKey returns the backend with a GrantKey, or nil.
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
		return 0, fmt.Errorf("all %d slots for backends are taken: remove some", state.MaxBackends)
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

// Add registers a backend without load or locations. It fails if state.MaxBackends are known.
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

// Remove voids b's locations and load, and frees its number.
func (f *Fleet) Remove(b *Backend) {
	b.SetStanding(Draining)
	b.Account().leaveLockstep(&f.pacers, b.GrantKey())
	f.tables.Locations.Void(b.Number)
	f.tables.Loads.Reset(b.Number)
	f.registry.backends.Delete(b.Number)
	f.registry.byKey.CompareAndDelete(b.GrantKey(), b)
	f.registry.releaseNumber(b.Number)
}

// Void forgets all that b has cached.
func (f *Fleet) Void(b *Backend) { f.tables.Locations.Void(b.Number) }

// Active is the number of requests that all nodes have booked on b.
func (f *Fleet) Active(b *Backend) int64 { return f.tables.Loads.Load(b.Number).Active }

// SetMaxActive sets the limit for a backend of speed 1: a number of requests, 0 for none, or AutoMaxActive.
func (f *Fleet) SetMaxActive(requests int) {
	f.maxActive.Store(int64(requests))
	for _, b := range f.registry.backends.Range {
		publishSlots(b.(*Backend))
	}
}

// MaxActive is the argument of SetMaxActive.
func (f *Fleet) MaxActive() int { return int(f.maxActive.Load()) }

// IsAuto reports whether the limit is AutoMaxActive.
func (f *Fleet) IsAuto() bool { return f.maxActive.Load() == AutoMaxActive }

// Sequences is Active as the engine counts it: one for each input and choice.
func (f *Fleet) Sequences(b *Backend) int64 { return f.Active(b) + f.Occupancy(b).ExtraSequences }

// countOrphans turns the requests of a silent peer into bypass, since they go on if it only hangs. Only scrapes show
// their end (see recordBypass), so an engine that has shown no running request gets none.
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

// Capacity returns b's description, completed by what answers have taught of it and of a model.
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

// roundedCount is an estimate as a count of at least 1.
func roundedCount(value float64, learned bool) Sourced[int] {
	n := max(int(math.Round(value)), 1)
	if learned {
		return Count(n, FromTraffic)
	}
	return Count(n, FromDefault)
}

// On an engine without gauges, late requests are counted every LateInterval, so that peers know them at their own readings. Every
// CountsPerReading-th count stands in for a scrape.
const (
	LateInterval     = 250 * time.Millisecond
	CountsPerReading = 4
)

// LearnFromAnswers counts the late requests on each engine without gauges, and takes its reading if that is due.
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

// takeReading adds the ledger's figures to a reading, and learns from it.
func (f *Fleet) takeReading(b *Backend, reading room.Reading) {
	reading.At = f.tables.Now()
	f.Prefills.EndDueAt(reading.At)
	e := bookedRoom(b, new(f.Occupancy(b)))
	reading.Booked = f.tables.Loads.Totals(b.Number, 0).Novel // the time is only for the other total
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
	f.ReadRoom(b) // which passes the pacer its work
	a := b.Account()
	if p := a.pace.pacer.Load(); p != nil {
		a.SetPaceState(p.read(b.GrantKey()))
	}
}

// maxLateness is for how long a timed request counts as late. Its answer may just be long, or a parser may hold it back.
const maxLateness = 4 * time.Second

// countLate finds the requests on b that have passed their deadlines, and may wait in its queue.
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

// SetLearnedCache takes over the size in tokens that a peer has learned. It ignores an unknown backend.
func (f *Fleet) SetLearnedCache(s state.BackendNumber, tokens int64) {
	if b := f.registry.backend(s); b != nil {
		b.capacity.size.learned.Store(min(tokens, maxLearnedTokens))
		f.Mirrors.Resize(b, 0)
	}
}
