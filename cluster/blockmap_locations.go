package cluster

import (
	"sync/atomic"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// refreshEvery is how long a block must have been idle for its refresh to be sent. Hits on a hot
// prefix therefore cost the peers little.
const refreshEvery = time.Second

// blockSync replicates the block map: it sends and applies deltas, and repairs what they missed.
type blockSync struct {
	*shared
	owners    *ownership
	loads     *Loads
	readiness *readiness
	outbox    outbox
	linked    atomic.Int64 // links that are up

	// The fields below belong to the beat.
	digest    *blockmap.Digest
	repairDue time.Duration
	rounds    uint64
}

// Locations is the block map with replication: its changes go to all peers.
type Locations struct {
	*blockmap.Map
	blocks *blockSync
}

// Learn records that s holds chain, here and at all peers.
func (l *Locations) Learn(s state.Slot, generation uint64, chain []uint64, now time.Duration) blockmap.LearnResult {
	result := l.Map.Learn(s, generation, chain, now)
	if result.OK && result.Len > 0 && l.blocks.linked.Load() > 0 {
		l.blocks.queueLearned(s, chain[:result.Len], result)
	}
	return result
}

// Announce sends the peers the blocks that s is about to hold. It is called before the engine
// answers, because the next turn may reach another node right after the answer. Most locations
// travel this way. Retract undoes it if the request fails.
func (l *Locations) Announce(s state.Slot, generation uint64, chain []uint64, known int) bool {
	e := l.blocks.backends.atSlot(s)
	if e == nil || l.blocks.linked.Load() == 0 || l.Map.Generation(s) != generation {
		return false
	}
	l.blocks.queueRuns(e, chain, min(known, len(chain)-1))
	return true
}

// Confirm records what was announced.
func (l *Locations) Confirm(s state.Slot, generation uint64, chain []uint64, now time.Duration) {
	l.Map.Learn(s, generation, chain, now)
}

// Retract takes an announcement back: a hint, as is Forget.
func (l *Locations) Retract(s state.Slot, generation uint64, chain []uint64, known int) {
	if l.Map.Generation(s) == generation {
		l.blocks.queueDropped(s, chain[min(known, len(chain)):])
	}
}

// Forget drops locations here, and tells the peers: a hint that repair may undo.
func (l *Locations) Forget(s state.Slot, chain []uint64, from int) {
	l.Map.Forget(s, chain, from)
	l.blocks.queueDropped(s, chain[min(max(from, 0), len(chain)):])
}

func (bs *blockSync) queueDropped(s state.Slot, gone []uint64) {
	e := bs.backends.atSlot(s)
	if e == nil || len(gone) == 0 || bs.linked.Load() == 0 {
		return
	}
	r := wire.Run{Key: e.key, Generation: e.generation.Load(), Dropped: true, Hashes: gone[:min(len(gone), wire.MaxRun)]}
	bs.outbox.addRun(&r, bs.cfg.Now())
	state.Wake(bs.flushDue)
}

// queueLearned sends the new suffix of a chain. Of a known chain it sends only the leaf, whose refresh
// also refreshes its ancestors.
func (bs *blockSync) queueLearned(s state.Slot, chain []uint64, result blockmap.LearnResult) {
	e := bs.backends.atSlot(s)
	if e == nil {
		return
	}
	first := result.First
	if first >= len(chain) {
		if result.Idle < refreshEvery {
			return
		}
		first = len(chain) - 1
	}
	bs.queueRuns(e, chain, first)
}

// queueRuns queues a chain from block first on.
func (bs *blockSync) queueRuns(e *backendState, chain []uint64, first int) {
	r := wire.Run{Key: e.key, Generation: e.generation.Load()}
	for first < len(chain) {
		if first > 0 {
			r.Parent = chain[first-1]
		}
		next := min(first+wire.MaxRun, len(chain))
		r.Hashes = chain[first:next]
		bs.outbox.addRun(&r, bs.cfg.Now())
		first = next
	}
	state.Wake(bs.flushDue)
}

// adoptGeneration switches to a peer's newer generation, clearing the backend's locations.
func (bs *blockSync) adoptGeneration(e *backendState, generation uint64) {
	for {
		own := e.generation.Load()
		if generation <= own {
			return
		}
		if e.generation.CompareAndSwap(own, generation) {
			e.adopted.Store(int64(max(bs.cfg.Now(), 1)))
			bs.cfg.Map.Void(e.slot)
			return
		}
	}
}
