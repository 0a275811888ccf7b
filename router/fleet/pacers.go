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

// sharedPacer paces one backend, or all with the same lockstep. Its lock comes after that of an Account.
type sharedPacer struct {
	name  string // of the lockstep, or ""
	key   uint64 // of that name, or 0
	users int    // guarded by pacers.mu

	mu    sync.Mutex
	ranks pace.Lockstep // the pacer itself, and its backends
	beats atomic.Int64  // copies ranks.Beats, which grows while any stream gets tokens, for streams that take no lock
}

// limit returns the pacing of the backend with that key. isSilent says that several streams have all got nothing for seconds, so
// the engine may hang.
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

// pacerChoice is a backend's pacer, which is nil until it has work or a lockstep. The lock of its Account guards all changes.
type pacerChoice struct {
	lockstep string
	pacer    atomic.Pointer[sharedPacer]
}

// pacers has the pacer of each lockstep for as long as a backend uses it. The zero value has none.
type pacers struct {
	mu     sync.Mutex
	byName map[string]*sharedPacer
}

// assign returns the pacer of the backend with that choice and key, and first moves the backend if its lockstep has changed. The caller
// holds the account's lock.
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

// named returns a new pacer for "".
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

// publishTimesEvery is how often the times of a backend's streams go to the ledger, and so to peers, at most.
const publishTimesEvery = 250 * time.Millisecond

// paceAccount is the part of an Account for package kvca/router/queue/pace. That account's lock guards all but the last field.
type paceAccount struct {
	pacerChoice
	work ledger.Work // of this node
	// goals counts this node's streams by their stated goals.
	goals       [ledger.Priorities]map[time.Duration]int64
	publishedAt time.Duration

	state atomic.Pointer[pace.State] // as of the last reading, or nil
}

// BookedWork is a ticket's part of ledger.Work.
type BookedWork struct {
	Level               int
	Sequences, Contexts int64
	// Timer is nil unless the request is a stream that lower priorities could slow. The ticket's lock guards it.
	Timer *pace.Timer
	// The router gathers timed streams on GatheredPercent of their engines, and leaves the rest to lower priorities. Pause is how long
	// their conversations may pause. Goal is 0 if the tenant states none.
	Goal, Pause     time.Duration
	GatheredPercent int64
}

// begin counts a request with so much prefill. Like end, it does nothing for nil.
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
