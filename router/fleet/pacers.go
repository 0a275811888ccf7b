package fleet

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// sharedPacer paces one backend, or a lockstep group: data-parallel ranks that run every decode step together. Take its
// lock after the lock of an Account.
type sharedPacer struct {
	name  string // of the lockstep group, or ""
	key   uint64 // the hash of name, or 0
	users int    // guarded by pacers.mu

	mu    sync.Mutex
	ranks pace.Lockstep // the pacer itself, and its backends
	beats atomic.Int64  // a copy of ranks.Beats, which streams read without the lock
}

// limit returns the pacing of the backend with that key. isSilent says that several streams have all received nothing
// for seconds, so the engine may be hung.
func (p *sharedPacer) limit(key uint64, e *room.Engine, w *ledger.Work, now time.Duration) (limit room.Pacing, isSilent bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	limit = p.ranks.Limit(key, e, w, now)
	p.beats.Store(p.ranks.Beats())
	return limit, p.ranks.IsSilent()
}

func (p *sharedPacer) read(key uint64) pace.State {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ranks.Read(key)
	return p.ranks.State()
}

// pacerChoice has a backend's pacer, which is nil until the backend has work or a lockstep group. The lock of the
// backend's Account guards all changes.
type pacerChoice struct {
	lockstep string
	pacer    atomic.Pointer[sharedPacer]
}

// pacers has the pacer of each lockstep group while any backend uses it. The zero value is empty.
type pacers struct {
	mu     sync.Mutex
	byName map[string]*sharedPacer
}

// assign returns a backend's pacer. If the backend's lockstep group has changed, assign first moves it to the new
// group's pacer. The caller holds the account's lock.
func (all *pacers) assign(a *pacerChoice, key uint64) *sharedPacer {
	p := a.pacer.Load()
	if p != nil && p.name == a.lockstep {
		return p
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if p != nil {
		all.leave(p, key)
	}
	p = all.named(a.lockstep)
	p.users++
	a.pacer.Store(p)
	return p
}

// named returns the pacer of a lockstep group, or a new private pacer for "".
func (all *pacers) named(name string) *sharedPacer {
	if name == "" {
		return new(sharedPacer)
	}
	if all.byName == nil {
		all.byName = make(map[string]*sharedPacer)
	}
	if all.byName[name] == nil {
		all.byName[name] = &sharedPacer{name: name, key: ring.Key("lockstep " + name)} // no backend's ID has a space
	}
	return all.byName[name]
}

func (all *pacers) leave(p *sharedPacer, key uint64) {
	p.users--
	if p.users == 0 {
		delete(all.byName, p.name)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ranks.Remove(key)
}

// publishTimesEvery is the minimum interval at which the token times of a backend's streams are published to the
// ledger, and so to peers.
const publishTimesEvery = 250 * time.Millisecond

// paceAccount is the part of an Account that package kvca/router/queue/pace needs. The account's lock guards all fields
// but state.
type paceAccount struct {
	pacerChoice
	work ledger.Work // of this node
	// goals counts this node's streams by their configured time per token.
	goals       [ledger.Priorities]map[time.Duration]int64
	publishedAt time.Duration

	state atomic.Pointer[pace.State] // as of the last reading, or nil
}

// BookedWork is one request's part of ledger.Work.
type BookedWork struct {
	Level               int
	Sequences, Contexts int64
	// Timer is nil unless the request is a stream that lower priorities could slow. The ticket's lock guards it.
	Timer *pace.Timer
	// Goal is the tenant's configured time per token, or 0. Pause is how long the stream's conversation may pause
	// between turns. The router gathers timed streams on GatheredPercent of their engines, and leaves the other engines
	// to lower priorities.
	Goal, Pause     time.Duration
	GatheredPercent int64
}

// begin counts a request with the given bytes of prefill. Like end, it does nothing for nil.
func (a *paceAccount) begin(w *BookedWork, prefill int64) {
	if w == nil {
		return
	}
	a.count(w, 1)
	sum := &a.work.ByPriority[w.Level]
	sum.Prefill += prefill
	if w.Timer != nil {
		sum.GatheredPercent = w.GatheredPercent
		sum.Pause = w.Pause
	}
}

// end undoes begin.
func (a *paceAccount) end(w *BookedWork) {
	if w == nil {
		return
	}
	a.count(w, -1)
	if w.Timer != nil {
		w.Timer.MoveSample(&a.work)
	}
}

func (a *paceAccount) count(w *BookedWork, n int64) {
	sum := &a.work.ByPriority[w.Level]
	sum.Sequences += n * w.Sequences
	sum.Contexts += n * w.Contexts
	if w.Timer == nil {
		return
	}
	sum.Streams += n
	if w.Goal == 0 {
		sum.Unstated += n
		return
	}
	if a.goals[w.Level] == nil {
		a.goals[w.Level] = make(map[time.Duration]int64)
	}
	goals := a.goals[w.Level]
	goals[w.Goal] += n
	if goals[w.Goal] == 0 {
		delete(goals, w.Goal)
	}
	sum.Goal = 0
	for goal := range goals {
		sum.Goal = min(cmp.Or(sum.Goal, goal), goal)
	}
}
