// Package tables has what a router shares with its peers: loads, locations, sessions, places and ranks.
package tables

import (
	"context"
	"sync"
	"time"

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
	Places    Places
	Ranks     Ranks
	BlockSize int
	Now       func() time.Duration
	Rand      func() uint64

	Recaller    Recaller           // the same as Locations, or nil
	Forgetter   Forgetter          // the same as Locations, or nil
	Announcer   Announcer          // the same as Locations, nil without a cluster
	Coordinator Coordinator        // the same as Loads, nil without a cluster
	Batches     Batches            // the same as Loads, or else noBatches
	Memory      ledger.MemoryBooks // the same as Loads, or nil
	Search      Search             // the same as Loads, or nil

	mirrors mirrorReader // the same as Locations, or nil
	lookups sync.Pool
}

// Search is the methods of ledger.Ledger that find a few backends among many. Without them, a queue reads all of its engines.
type Search interface {
	AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool)
	Shortlist(o *ledger.Order, n, begin int, dst []int32) []int32
}

// lookup is the scratch of Holds.
type lookup struct {
	single [1]uint64
	walk   blockmap.Walk
}

// Connect finds out what else Loads and Locations can do.
func (t *Tables) Connect() {
	t.Recaller, _ = t.Locations.(Recaller)
	t.Forgetter, _ = t.Locations.(Forgetter)
	t.mirrors, _ = t.Locations.(mirrorReader)
	t.Announcer, _ = t.Locations.(Announcer)
	t.Coordinator, _ = t.Loads.(Coordinator)
	t.Memory, _ = t.Loads.(ledger.MemoryBooks)
	t.Search, _ = t.Loads.(Search)
	t.Batches = batchesOf(t.Loads)
	t.lookups.New = func() any { return new(lookup) }
}

// HasPeers reports whether other nodes route requests too.
func (t *Tables) HasPeers() bool { return t.Coordinator != nil && t.Coordinator.HasPeers() }

// NodeCount is how many nodes route requests, as far as the Loads say.
func (t *Tables) NodeCount() int {
	if cluster, ok := t.Loads.(interface{ NodeCount() int }); ok {
		return cluster.NodeCount()
	}
	return 1
}

// AllTakePlaces reports whether every peer would take places under --session-wait auto when this node does, as far as the Places say.
func (t *Tables) AllTakePlaces() bool {
	cluster, ok := t.Places.(interface{ AllTakePlaces() bool })
	return !ok || cluster.AllTakePlaces()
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

// ResidentsWithin is that of session.Table. Other Sessions choose their own fade.
func (t *Tables) ResidentsWithin(scratch []session.Residents, except session.Key, fade, now time.Duration) []session.Residents {
	if sessions, ok := t.Sessions.(residentCounter); ok {
		return sessions.ResidentsWithin(scratch, except, fade, now)
	}
	return t.Sessions.Residents(scratch, except, now)
}

// residentCounter is implemented by Sessions that are built on session.Table.
type residentCounter interface {
	ResidentsWithin(scratch []session.Residents, except session.Key, fade, now time.Duration) []session.Residents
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

// MostActive is the number of active requests by the highest figure that the Loads have.
func (t *Tables) MostActive(s state.BackendNumber) int64 {
	if loads, ok := t.Loads.(interface {
		MostActive(state.BackendNumber) int64
	}); ok {
		return loads.MostActive(s)
	}
	return t.Loads.Load(s).Active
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
}

// Batches is implemented by Loads that also book the contexts of requests; see ledger.Batch. Without
// it, all requests count as having the same context, and the speed of decoding is not learned.
type Batches interface {
	// JoinBatch adds a reservation to its backend's batch until it is released.
	JoinBatch(id ledger.ID, contextBytes int64, now time.Duration)
	// BackendLoads appends the load of each backend to dst. slots has their numbers.
	BackendLoads(dst []ledger.BackendLoad, numbers []state.BackendNumber) []ledger.BackendLoad
	// Totals sums up a backend's load until now.
	Totals(s state.BackendNumber, now time.Duration) ledger.Totals
}

// noBatches stands in for Loads that book no contexts.
type noBatches struct{ loads Loads }

func batchesOf(loads Loads) Batches {
	if batches, ok := loads.(Batches); ok {
		return batches
	}
	return noBatches{loads}
}

func (noBatches) JoinBatch(ledger.ID, int64, time.Duration) {}

func (noBatches) Totals(state.BackendNumber, time.Duration) ledger.Totals { return ledger.Totals{} }

func (n noBatches) BackendLoads(dst []ledger.BackendLoad, numbers []state.BackendNumber) []ledger.BackendLoad {
	for _, s := range numbers {
		dst = append(dst, ledger.BackendLoad{Load: n.loads.Load(s)})
	}
	return dst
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
}

// Recaller is implemented by Locations that remember the blocks which they have dropped. Without it, an evicted prompt counts as new.
type Recaller interface {
	Recall(chain []uint64, from int, own state.BackendNumber) blockmap.Ghosts
}

// Forgetter is implemented by Locations that can drop a backend's older blocks. Without it, only the TTL ends a loss that went unnoticed.
type Forgetter interface {
	ForgetUnusedSince(s state.BackendNumber, usedAt time.Duration)
}

// mirrorReader is the methods of blockmap.Map that look into a backend's mirror. Without them, every prompt counts as the next to be evicted,
// and a mirror as empty until it is full.
type mirrorReader interface {
	Depth(s state.BackendNumber, usedAt time.Duration) int
	Fill(s state.BackendNumber, now time.Duration) (share float64, age time.Duration)
}

// Depth is how many blocks backend s has used at a time or later.
func (t *Tables) Depth(s state.BackendNumber, usedAt time.Duration) int {
	if t.mirrors == nil {
		return t.Locations.Held(s)
	}
	return t.mirrors.Depth(s, usedAt)
}

// Fill returns the share of a backend's mirror that is in use, and for how long its oldest block has been idle.
func (t *Tables) Fill(s state.BackendNumber, now time.Duration) (share float64, age time.Duration) {
	if t.mirrors != nil {
		return t.mirrors.Fill(s, now)
	}
	if age, isFull := t.Locations.Age(s, now); isFull {
		return 1, age
	}
	return 0, 0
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
	Retract(s state.BackendNumber, generation uint64, chain []uint64, known int)
}

// localLoads is a ledger that this node alone decides on.
type localLoads struct {
	*ledger.Ledger
	node string
}

// LocalLoads books on l, which no other node shares; node is its name.
func LocalLoads(l *ledger.Ledger, node string) Loads { return localLoads{l, node} }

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
	Residents(scratch []session.Residents, except session.Key, now time.Duration) []session.Residents
}

// Places is the table of places: a session.Places, or one that also tells the peers. One that lacks the method
// SharedBytes of session.Places has no prefix counted as shared when a turn asks.
type Places interface {
	Record(p session.Place)
	Previous(conversation session.Key, chain []uint64, promptBytes int64) (session.Place, bool)
	Waiting(conversation, key session.Key, chain []uint64, promptBytes int64) (session.Place, bool)
	Resident(key session.Key, now time.Duration) (session.Place, bool)
	Usages(dst []session.CacheUsage, caches []session.Cache, now time.Duration) []session.CacheUsage
	UsageAhead(p *session.Place, now time.Duration) session.Usage
	OwesPlace(p *session.Place) bool
	Model(model session.Key, refill, now time.Duration) session.ModelState
}

// Ranks remembers which data-parallel ranks have computed a prefix: a session.Ranks, or one that also tells the peers.
type Ranks interface {
	Record(entries []session.RankEntry)
	Holders(key uint64) uint64
}
