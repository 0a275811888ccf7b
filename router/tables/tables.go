// Package tables has what a router shares with its peers: loads, locations, sessions, places and ranks.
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

// Tables are what a router shares with its peers, and its clock. No field changes after Connect.
type Tables struct {
	Loads     Loads
	Locations Locations
	Sessions  Sessions
	Places    holding.Table
	Ranks     Ranks
	BlockSize int
	Now       func() time.Duration
	Rand      func() uint64

	Announcer   Announcer   // the same as Locations, nil without a cluster
	Coordinator Coordinator // the same as Loads, nil without a cluster

	lookups sync.Pool
}

// lookup is the scratch of Holds.
type lookup struct {
	single [1]uint64
	walk   blockmap.Walk
}

// Connect finds out whether a cluster shares Loads and Locations.
func (t *Tables) Connect() {
	t.Announcer, _ = t.Locations.(Announcer)
	t.Coordinator, _ = t.Loads.(Coordinator)
	t.lookups.New = func() any { return new(lookup) }
}

// HasPeers reports whether other nodes route requests too.
func (t *Tables) HasPeers() bool { return t.Coordinator != nil && t.Coordinator.HasPeers() }

// AllTakePlaces reports whether every peer would take places under --session-wait auto when this node does.
func (t *Tables) AllTakePlaces() bool {
	cluster, isShared := t.Places.(interface{ AllTakePlaces() bool })
	return !isShared || cluster.AllTakePlaces()
}

// PutNote puts a session.NoteKey among the sessions of all nodes that know backend s.
func (t *Tables) PutNote(key session.Key, s state.BackendNumber) {
	t.Sessions.Record(session.Turn{Key: key, Backend: s, Generation: t.Locations.Generation(s), At: t.Now()})
}

// NoteAge returns how long ago any node last put a note, and whether one has.
func (t *Tables) NoteAge(key session.Key) (age time.Duration, found bool) {
	now := t.Now()
	last, found := t.Sessions.Last(key, now)
	return now - last.At, found
}

// NewID returns a random ID for a reservation.
func (t *Tables) NewID() ledger.ID { return ledger.ID{t.Rand(), t.Rand()} }

// Holds is whether backend s is known to hold the block or mark of that hash.
func (t *Tables) Holds(s state.BackendNumber, hash uint64) bool {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	l.single[0] = hash
	t.Locations.Walk(l.single[:], t.Now(), &l.walk)
	return l.walk.Matched(s) > 0
}

// Loads is where work is booked: a ledger.Ledger, or one that a cluster shares. An order lists the candidate backends of one request, with
// their costs, and a grant names the one that was chosen.
type Loads interface {
	// Reserve chooses the cheapest candidate and books the order on it in one
	// indivisible step. It never fails: where the authority can't be asked in
	// time it decides from what it knows and marks the grant degraded.
	Reserve(ctx context.Context, o *ledger.Order) ledger.Grant
	// Peek chooses as Reserve would, from what is known here, and books nothing.
	Peek(o *ledger.Order) ledger.Grant
	// Prefilled gives back a reservation's prefill work, and Release all that is left of it.
	Prefilled(id ledger.ID) bool
	Release(id ledger.ID) bool
	Load(s state.BackendNumber) ledger.Load
	// Reset drops the load under a backend's number, so that a new backend can have it.
	Reset(s state.BackendNumber)
	// MostActive is the number of active requests by the highest figure that this node has.
	MostActive(s state.BackendNumber) int64
	// TakePeak returns the most sequences that a backend has had since the last call.
	TakePeak(s state.BackendNumber) int64
	// OnDrop names a function that learns of the requests which a lost node had booked.
	OnDrop(dropped func(s state.BackendNumber, requests int64))
	// NodeCount is how many nodes route requests.
	NodeCount() int

	// JoinBatch adds a reservation to its backend's batch until it is released.
	JoinBatch(id ledger.ID, contextBytes int64, now time.Duration)
	// BackendLoads appends the load of each backend to dst.
	BackendLoads(dst []ledger.BackendLoad, numbers []state.BackendNumber) []ledger.BackendLoad
	// Totals sums up a backend's load until now.
	Totals(s state.BackendNumber, now time.Duration) ledger.Totals
	ledger.MemoryBooks

	// AppendChanged and Shortlist find a few backends among many, as in ledger.Ledger.
	AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool)
	Shortlist(o *ledger.Order, n, begin int, dst []int32) []int32
}

// Coordinator is implemented by Loads that a cluster shares. It lets copies of a prompt find each
// other when they arrive at different nodes.
type Coordinator interface {
	// HasPeers reports whether other nodes route requests too.
	HasPeers() bool
	// Claim returns nil if no request has claimed keys[0] lately. Otherwise it waits a bounded time
	// until placed returns true, and returns how many of the earlier claims had each key.
	Claim(ctx context.Context, keys []uint64, placed func() bool) (earlier []uint32)
	// ReserveUpTo is Reserve, unless the cheapest candidate has more than maxNovel bytes of novel
	// work. It then books nothing, and returns that candidate and false. After a pause it calls
	// reprice, which may rewrite the order's candidates.
	ReserveUpTo(ctx context.Context, o *ledger.Order, maxNovel int64, reprice func()) (ledger.Grant, bool)
}

// Locations is where it is known which backend holds which block: a blockmap.Map, or one that also tells the peers. A chain is the hashes
// of a prompt's blocks. Walk looks one up, Expect makes it tentative on a backend until Unexpect, and Learn records it there. Void drops
// all of a backend's blocks and begins a new Generation. SetMirror bounds their number to what its cache holds.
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
	// Recall finds the blocks of a chain that were dropped.
	Recall(chain []uint64, from int, own state.BackendNumber) blockmap.Ghosts
	ForgetUnusedSince(s state.BackendNumber, usedAt time.Duration)
	// Depth is how many blocks backend s has used at a time or later.
	Depth(s state.BackendNumber, usedAt time.Duration) int
	// Fill returns the share of a backend's mirror that is in use, and for how long its oldest block has been idle.
	Fill(s state.BackendNumber, now time.Duration) (share float64, age time.Duration)
}

// Announcer is implemented by Locations that a cluster shares. Peers expect a chain from the time
// that its request is routed, because a copy or the next turn may reach another node before the news
// of the answer does. They learn it with Confirm.
type Announcer interface {
	// Announce tells that s is about to hold chain, whose first known blocks it
	// holds already. False: nothing was told, and Learn will tell it.
	Announce(s state.BackendNumber, generation uint64, chain []uint64, known int) bool
	// Confirm is Learn for what was announced.
	Confirm(s state.BackendNumber, generation uint64, chain []uint64, now time.Duration)
	// Retract takes an announcement back: the request came to nothing.
	Retract(s state.BackendNumber, generation uint64, chain []uint64)
}

// localLoads is a ledger that this node alone decides on.
type localLoads struct {
	*ledger.Ledger
	node string
}

// LocalLoads books on l, which no other node shares; node is its name.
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

// Sessions remembers the last turn of each session: a session.Table, or one that also
// tells the peers.
type Sessions interface {
	Record(turn session.Turn)
	Last(key session.Key, now time.Duration) (session.Turn, bool)
	ResidentsWithin(scratch []session.Residents, except session.Key, fade, now time.Duration) []session.Residents
	CountSince(since session.Turn) int
	AdapterMemory(use session.Turn, capacity int) session.AdapterMemory
}

// Ranks remembers which data-parallel ranks have computed a prefix: a session.Ranks, or one that also tells the peers.
type Ranks interface {
	Record(entries []session.RankEntry)
	Holders(key uint64) uint64
}
