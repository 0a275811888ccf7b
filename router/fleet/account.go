package fleet

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/queue/pace"
	"kvca/router/queue/room"
	"kvca/state/ledger"
)

// Account is this node's bookkeeping of one backend for --max-active. It sums up the memory, prefill and streams of
// this node's requests, and publishes the sums to the ledger, which adds the other nodes' sums. It also has what was
// learned about the engine. Take its lock before the ledger's lock.
type Account struct {
	mu       sync.Mutex
	contexts room.Contexts
	prefixes runningPrefixes
	prefills bookedPrefills
	learner  room.Learner
	pace     paceAccount
	progress progress
	// extraSequences and models are as in ledger.Memory, for this node.
	extraSequences int64
	models         *ledger.ModelLoads

	model         atomic.Pointer[Model] // of the last request, or nil
	longestPrompt atomic.Int64          // a decaying maximum of the prompts' lengths, in bytes
	hasGauges     atomic.Bool           // the last scrape had usable gauges
}

func (a *Account) lastModel() *Model { return cmp.Or(a.model.Load(), &unknownModel) }

// unknownPace is the state of a backend whose pacer has taken no reading.
var unknownPace pace.State

// noPacer stands for the pacer of a backend without one.
var noPacer sharedPacer

// NoteRequest records the model of the latest request, and the length of its prompt in bytes. Concurrent calls may lose
// one prompt.
func (a *Account) NoteRequest(m *Model, prompt int64) {
	if a.model.Load() != m {
		a.model.Store(m)
	}
	if prompt > a.longestPrompt.Load() {
		a.longestPrompt.Store(prompt)
	}
}

// InheritLoad is as in room.Learner.
func (a *Account) InheritLoad(now time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.learner.InheritLoad(now)
}

// PaceState returns the pacer's state at its last reading.
func (a *Account) PaceState() *pace.State { return cmp.Or(a.pace.state.Load(), &unknownPace) }

// SetPaceState replaces PaceState.
func (a *Account) SetPaceState(s pace.State) { a.pace.state.Store(&s) }

// LockstepKey is the same for backends that are paced as one engine, on all nodes. It is 0 for a backend that is paced
// alone.
func (a *Account) LockstepKey() uint64 { return cmp.Or(a.pace.pacer.Load(), &noPacer).key }

// NoteProgress records that a stream of any priority has received tokens.
func (a *Account) NoteProgress() { a.progress.note() }

// Beats returns pace.Pacer.Beats of the backend's pacer.
func (a *Account) Beats() int64 { return cmp.Or(a.pace.pacer.Load(), &noPacer).beats.Load() }

// leaveLockstep takes a removed backend out of its lockstep group.
func (a *Account) leaveLockstep(all *pacers, key uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pace.lockstep = ""
	all.assign(&a.pace.pacerChoice, key)
}

// RunningBlocks returns how many leading blocks of a chain this node's running requests have in memory.
func (a *Account) RunningBlocks(chain []uint64) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.contexts.SharedBlocks(chain)
}

// PaidByOthers is as in room.Contexts.
func (a *Account) PaidByOthers(chain []uint64) float64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.contexts.PaidByOthers(chain)
}

// Booking is what one request takes of its backend under AutoMaxActive.
type Booking struct {
	room.Context
	Prefix  []uint64 // the part of Chain that other conversations share
	Prefill *BookedPrefill
	Work    *BookedWork // may be nil
}

// AccountEntry changes a backend's account for one reservation, and passes the sums on to the ledger.
type AccountEntry struct {
	fleet   *Fleet
	backend *Backend
	id      ledger.ID
}

// EntryOf returns the entry of a reservation on b.
func (f *Fleet) EntryOf(b *Backend, id ledger.ID) AccountEntry { return AccountEntry{f, b, id} }

// Book adds a request with the given size and bytes of prefill.
func (e AccountEntry) Book(b *Booking, size *room.Size, prefill int64) {
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) {
		a.prefixes.add(b.Prefix, 1)
		a.contexts.Add(&b.Context)
		a.prefills.add(b.Prefill)
		a.pace.begin(b.Work, prefill)
		a.learner.AddBooking(size, prefill, b.Prefill.IsTimed)
	})
}

// SetRank records the data-parallel rank that computes the prompt.
func (e AccountEntry) SetRank(b *Booking, rank int) {
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) { a.prefills.setRank(b.Prefill, rank) })
}

// AddFirstOutput ends the prefill of a request that was booked at the given time. wasHeldUp says that the request
// missed its deadline and was overtaken by later requests, so its time says nothing about the engine's speed.
func (e AccountEntry) AddFirstOutput(b *Booking, booked, now time.Duration) (wasHeldUp bool) {
	e.backend.NoteComputed()
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) {
		wasHeldUp = now > b.Prefill.Deadline && a.prefills.isOvertaken(b.Prefill)
		a.prefills.addOutput(b.Prefill)
		a.learner.AddOutput(now - booked)
		a.progress.note()
	})
	return wasHeldUp
}

// AddSample moves the measurements of a stream's timer into the account.
func (e AccountEntry) AddSample(timer *pace.Timer, now time.Duration) {
	a := e.backend.Account()
	a.mu.Lock()
	defer a.mu.Unlock()
	timer.MoveSample(&a.pace.work)
	if now-a.pace.publishedAt >= publishTimesEvery {
		a.pace.publishedAt = now
		e.fleet.publishAccount(a, e.id)
	}
}

// Release undoes Book.
func (e AccountEntry) Release(b *Booking) {
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) {
		a.prefixes.add(b.Prefix, -1)
		a.pace.end(b.Work)
		a.contexts.Remove(&b.Context)
		a.prefills.remove(b.Prefill)
	})
}

// AddSequences changes the count of sequences beyond each request's first, which come from multiple inputs or choices.
func (e AccountEntry) AddSequences(n int64) {
	e.fleet.changeAccount(e.backend, e.id, func(a *Account) { a.extraSequences += n })
}

// changeAccount changes b's account for one of its reservations, and publishes it.
func (f *Fleet) changeAccount(b *Backend, id ledger.ID, change func(*Account)) {
	a := &b.capacity.account
	a.mu.Lock()
	defer a.mu.Unlock()
	change(a)
	f.publishAccount(a, id)
}

// publishAccount passes an account's sums to the ledger, through one of the backend's reservations. The caller holds
// the account's lock.
func (f *Fleet) publishAccount(a *Account, id ledger.ID) {
	prompts, answers := a.contexts.Sums(f.tables.BlockSize)
	f.tables.Loads.SetMemory(id, ledger.Memory{
		Prompts: prompts, Answers: answers, ExtraSequences: a.extraSequences, Prefixes: a.prefixes.list(f.tables.BlockSize),
		PendingSequences: a.prefills.pending, LateRequests: a.prefills.late, PrefillingRanks: a.prefills.ranks(), Work: a.pace.work,
		Models: a.models, Windows: ledger.Windows(a.contexts.Windows()),
	})
}

// runningPrefixes has the shared prefixes of the requests that this node runs on one backend. The longest ones are sent
// to peers, so that a cluster counts the memory of each prefix once. There is at most one entry per request. The zero
// value is empty.
type runningPrefixes struct {
	byHash map[uint64]*runningPrefix
	listed *ledger.Prefixes // the cached result of list, or nil
}

type runningPrefix struct {
	chain    []uint64
	requests int
}

// PrefixHash identifies a chain of at least one block.
func PrefixHash(chain []uint64) uint64 { return chain[len(chain)-1] }

// add changes the number of requests that begin with a chain, which may be empty and must not change afterwards.
func (r *runningPrefixes) add(chain []uint64, requests int) {
	if len(chain) == 0 {
		return
	}
	if r.byHash == nil {
		r.byHash = make(map[uint64]*runningPrefix)
	}
	hash := PrefixHash(chain)
	if r.byHash[hash] == nil {
		r.byHash[hash] = &runningPrefix{chain: chain}
		r.listed = nil
	}
	r.byHash[hash].requests += requests
	if r.byHash[hash].requests == 0 {
		delete(r.byHash, hash)
		r.listed = nil
	}
}

// list returns the longest prefixes. It returns the same pointer until a prefix is added or removed.
func (r *runningPrefixes) list(blockSize int) *ledger.Prefixes {
	if r.listed != nil || len(r.byHash) == 0 {
		return r.listed
	}
	all := slices.SortedFunc(maps.Values(r.byHash), func(a, b *runningPrefix) int {
		return cmp.Or(len(b.chain)-len(a.chain), cmp.Compare(PrefixHash(a.chain), PrefixHash(b.chain)))
	})
	list := make(ledger.Prefixes, min(len(all), ledger.MaxPrefixes))
	for i := range list {
		chain, counted := all[i].chain, 0
		for _, longer := range all[:i] {
			counted = max(counted, sort.Search(len(chain), func(k int) bool { return chain[k] != longer.chain[k] }))
		}
		list[i] = ledger.Prefix{Hash: PrefixHash(chain), Bytes: int64((len(chain) - counted) * blockSize)}
	}
	r.listed = &list
	return r.listed
}
