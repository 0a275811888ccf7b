package router

import (
	"context"
	"time"

	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

// Loads is where work is booked.
type Loads interface {
	// Reserve chooses the cheapest candidate and books the order on it in one
	// indivisible step. It never fails: where the authority can't be asked in
	// time it decides from what it knows and marks the grant degraded.
	Reserve(ctx context.Context, o *ledger.Order) ledger.Grant
	// Peek chooses as Reserve would, from what is known here, and books nothing.
	Peek(o *ledger.Order) ledger.Grant
	Prefilled(id ledger.ID) bool
	Release(id ledger.ID) bool
	Load(s state.Slot) ledger.Load
	// Reset makes a slot a new backend without load.
	Reset(s state.Slot)
}

// Batches is implemented by Loads that also book the contexts of requests; see ledger.Batch. Without
// it, all requests count as having the same context, and the speed of decoding is not learned.
type Batches interface {
	// JoinBatch adds a reservation to its backend's batch until it is released.
	JoinBatch(id ledger.ID, contextBytes int64, now time.Duration)
	// BackendLoads appends the load of each slot to dst.
	BackendLoads(dst []ledger.BackendLoad, slots []state.Slot) []ledger.BackendLoad
	// Totals sums up a backend's load until now.
	Totals(s state.Slot, now time.Duration) ledger.Totals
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

func (noBatches) Totals(state.Slot, time.Duration) ledger.Totals { return ledger.Totals{} }

func (n noBatches) BackendLoads(dst []ledger.BackendLoad, slots []state.Slot) []ledger.BackendLoad {
	for _, s := range slots {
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

// Locations is where it is known which backend holds which block.
type Locations interface {
	Walk(chain []uint64, now time.Duration, w *blockmap.Walk)
	Learn(s state.Slot, generation uint64, chain []uint64, now time.Duration) blockmap.LearnResult
	Expect(s state.Slot, chain []uint64) bool
	Unexpect(s state.Slot, chain []uint64)
	Forget(s state.Slot, chain []uint64, from int)
	Generation(s state.Slot) uint64
	Void(s state.Slot)
	SetMirror(s state.Slot, blocks int)
	Held(s state.Slot) int
	TTL() time.Duration
	Age(s state.Slot, now time.Duration) (age time.Duration, full bool)
	RemoveExpired(now time.Duration, limit int) (expired int, more bool)
}

// Announcer is implemented by Locations that a cluster shares. Peers expect a chain from the time
// that its request is routed, because a copy or the next turn may reach another node before the news
// of the answer does. They learn it with Confirm.
type Announcer interface {
	// Announce tells that s is about to hold chain, whose first known blocks it
	// holds already. False: nothing was told, and Learn will tell it.
	Announce(s state.Slot, generation uint64, chain []uint64, known int) bool
	// Confirm is Learn for what was announced.
	Confirm(s state.Slot, generation uint64, chain []uint64, now time.Duration)
	// Retract takes an announcement back: the request came to nothing.
	Retract(s state.Slot, generation uint64, chain []uint64, known int)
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
