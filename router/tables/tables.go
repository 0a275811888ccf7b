// Package tables defines the interfaces to the state that a router shares with its peers: loads, locations, sessions,
// places and ranks. Each interface has a local implementation for a single node, and another that a cluster replicates.
//
// A chain is the list of a prompt's block hashes, and a location records that a backend has one block cached. Novel
// bytes are the part of a prompt that a backend must still prefill. A backend's owner is the node that makes all
// reservations on it. Package router explains these terms with an example.
package tables

import (
	"context"
	"sync"
	"time"

	"kvca/router/holding"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
	"kvca/state/session"
)

// Tables bundles a router's shared state, clock and random source. No field may change after Connect.
type Tables struct {
	Loads     Loads
	Locations Locations
	Sessions  Sessions
	Places    holding.Table
	Ranks     Ranks
	BlockSize int
	Now       func() time.Duration
	Rand      func() uint64

	Announcer   Announcer   // Locations as an Announcer, or nil without a cluster
	Coordinator Coordinator // Loads as a Coordinator, or nil without a cluster

	lookups sync.Pool
}

// lookup is a reusable buffer for Holds.
type lookup struct {
	single [1]uint64
	walk   blockmap.Walk
}

// Connect completes the setup. It detects whether Loads and Locations are shared with a cluster.
func (t *Tables) Connect() {
	t.Announcer, _ = t.Locations.(Announcer)
	t.Coordinator, _ = t.Loads.(Coordinator)
	t.lookups.New = func() any { return new(lookup) }
}

// HasPeers reports whether other nodes route requests too.
func (t *Tables) HasPeers() bool { return t.Coordinator != nil && t.Coordinator.HasPeers() }

// AllTakePlaces reports whether all peers record places under --session-wait auto whenever this node does.
func (t *Tables) AllTakePlaces() bool {
	cluster, isShared := t.Places.(interface{ AllTakePlaces() bool })
	return !isShared || cluster.AllTakePlaces()
}

// PutNote sets a shared flag, whose key is a session.NoteKey, on all nodes that know backend s.
func (t *Tables) PutNote(key session.Key, s state.BackendNumber) {
	t.Sessions.Record(session.Turn{Key: key, Backend: s, Generation: t.Locations.Generation(s), At: t.Now()})
}

// NoteAge returns how long ago any node last set a note, and whether the note exists.
func (t *Tables) NoteAge(key session.Key) (age time.Duration, found bool) {
	now := t.Now()
	last, found := t.Sessions.Last(key, now)
	return now - last.At, found
}

// NewID returns a random ID for a reservation.
func (t *Tables) NewID() ledger.ID { return ledger.ID{t.Rand(), t.Rand()} }

// Holds reports whether backend s is known to have cached the block or message end with the given hash.
func (t *Tables) Holds(s state.BackendNumber, hash uint64) bool {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	l.single[0] = hash
	t.Locations.Walk(l.single[:], t.Now(), &l.walk)
	return l.walk.Matched(s) > 0
}

// Loads tracks the work that is reserved on each backend. It is a ledger.Ledger, or a ledger that a cluster shares. An
// order lists the candidate backends of one request with their costs, and a grant identifies the chosen candidate.
type Loads interface {
	// Reserve chooses the cheapest candidate and reserves the order on it, in one atomic step. It never fails: if the
	// owner does not respond in time, Reserve decides from local state and marks the grant as degraded.
	Reserve(ctx context.Context, o *ledger.Order) ledger.Grant
	// Peek chooses like Reserve, but uses only local state and reserves nothing.
	Peek(o *ledger.Order) ledger.Grant
	// Prefilled releases a reservation's prefill load, and Release releases all of its remaining load.
	Prefilled(id ledger.ID) bool
	Release(id ledger.ID) bool
	Load(s state.BackendNumber) ledger.Load
	// Reset clears the load of a backend number, so that a new backend can reuse the number.
	Reset(s state.BackendNumber)
	// MostActive returns the highest count of a backend's active requests that this node knows of.
	MostActive(s state.BackendNumber) int64
	// TakePeak returns a backend's highest number of sequences since the last call.
	TakePeak(s state.BackendNumber) int64
	// OnDrop registers a function that is called when the reservations of a lost node are dropped.
	OnDrop(dropped func(s state.BackendNumber, requests int64))
	// NodeCount returns the number of nodes that route requests.
	NodeCount() int

	// JoinBatch adds a reservation to its backend's decode batch until the reservation is released.
	JoinBatch(id ledger.ID, contextBytes int64, now time.Duration)
	// BackendLoads appends the load of each backend to dst.
	BackendLoads(dst []ledger.BackendLoad, numbers []state.BackendNumber) []ledger.BackendLoad
	// Totals returns a backend's cumulative load up to now.
	Totals(s state.BackendNumber, now time.Duration) ledger.Totals
	ledger.MemoryBooks

	// AppendChanged and Shortlist select a few backends from a large fleet. See ledger.Ledger.
	AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool)
	Shortlist(o *ledger.Order, n, begin int, dst []int32) []int32
}

// Coordinator is implemented by Loads that a cluster shares. It lets concurrent requests with the same prompt find each
// other when they arrive at different nodes.
type Coordinator interface {
	// HasPeers reports whether other nodes route requests too.
	HasPeers() bool
	// Claim returns nil if no request has claimed keys[0] recently. Otherwise it waits, for a limited time, until
	// placed returns true. It then returns, for each key, the number of earlier claims that included the key.
	Claim(ctx context.Context, keys []uint64, placed func() bool) (earlier []uint32)
	// ReserveUpTo is like Reserve, unless the cheapest candidate has more than maxNovel novel bytes. In that case it
	// reserves nothing, and returns that candidate and false. If it has had to wait, it calls reprice, which may
	// rewrite the order's candidates.
	ReserveUpTo(ctx context.Context, o *ledger.Order, maxNovel int64, reprice func()) (ledger.Grant, bool)
}

// Locations tracks which backend has cached which block. It is a blockmap.Map, or a wrapper that also sends its changes
// to the peers.
//
// Walk looks up a chain. Expect marks a chain as tentatively on a backend until Unexpect, and Learn records it as
// cached there. Void drops all blocks of a backend and starts a new Generation. SetMirror limits a backend's blocks to
// the size of its cache.
type Locations interface {
	Walk(chain []uint64, now time.Duration, w *blockmap.Walk)
	Learn(s state.BackendNumber, generation uint64, chain []uint64, now time.Duration) blockmap.LearnResult
	Expect(s state.BackendNumber, chain []uint64) bool
	Unexpect(s state.BackendNumber, chain []uint64)
	Forget(s state.BackendNumber, chain []uint64, from int)
	Generation(s state.BackendNumber) uint64
	Void(s state.BackendNumber)
	SetMirror(s state.BackendNumber, blocks int)
	Held(s state.BackendNumber) int
	TTL() time.Duration
	Age(s state.BackendNumber, now time.Duration) (age time.Duration, full bool)
	RemoveExpired(now time.Duration, limit int) (expired int, more bool)
	// Recall finds the blocks of a chain that the map has dropped.
	Recall(chain []uint64, from int, own state.BackendNumber) blockmap.Ghosts
	ForgetUnusedSince(s state.BackendNumber, usedAt time.Duration)
	// Depth returns the number of blocks that backend s has used at or after usedAt.
	Depth(s state.BackendNumber, usedAt time.Duration) int
	// Fill returns the used fraction of the limit that SetMirror set, and the idle time of the backend's oldest block.
	Fill(s state.BackendNumber, now time.Duration) (share float64, age time.Duration)
}

// Announcer is implemented by Locations that a cluster shares. It lets peers expect a chain as soon as its request is
// routed, because a duplicate request or the next turn may reach a peer before the update about the response does.
type Announcer interface {
	// Announce notifies the peers that s is about to cache chain, of which it already has the first known blocks. It
	// returns false if it sent nothing, in which case Learn sends the chain later.
	Announce(s state.BackendNumber, generation uint64, chain []uint64, known int) bool
	// Confirm replaces Learn for a chain that was announced.
	Confirm(s state.BackendNumber, generation uint64, chain []uint64, now time.Duration)
	// Retract cancels an announcement whose request failed.
	Retract(s state.BackendNumber, generation uint64, chain []uint64)
}

// localLoads is a ledger that only this node uses.
type localLoads struct {
	*ledger.Ledger
	node string
}

// LocalLoads returns Loads for a ledger that no other node shares. node is this node's name.
func LocalLoads(l *ledger.Ledger, node string) Loads { return localLoads{l, node} }

func (localLoads) NodeCount() int { return 1 }

func (l localLoads) Reserve(_ context.Context, o *ledger.Order) ledger.Grant {
	g := l.Ledger.Reserve(o)
	g.Owner = l.node
	return g
}

func (l localLoads) Peek(o *ledger.Order) ledger.Grant {
	g := l.Ledger.Peek(o)
	g.Owner = l.node
	return g
}

// Sessions stores the last turn of each session. It is a session.Table, or a wrapper that also sends each record to the
// peers.
type Sessions interface {
	Record(turn session.Turn)
	Last(key session.Key, now time.Duration) (session.Turn, bool)
	ResidentsWithin(scratch []session.Residents, except session.Key, fade, now time.Duration) []session.Residents
	CountSince(since session.Turn) int
	AdapterMemory(use session.Turn, capacity int) session.AdapterMemory
}

// Ranks stores which data-parallel ranks have computed a prefix. It is a session.Ranks, or a wrapper that also sends
// each record to the peers.
type Ranks interface {
	Record(entries []session.RankEntry)
	Holders(key uint64) uint64
}
