package cluster

import (
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// refreshEvery is how long a block must have been idle for its refresh to be sent. Hits on a hot
// prefix therefore cost the peers little.
const refreshEvery = time.Second

// Locations is the block map with replication: its changes go to all peers.
type Locations struct {
	*blockmap.Map
	c *Cluster
}

// Learn records that s holds chain, here and at all peers.
func (l *Locations) Learn(s state.Slot, generation uint64, chain []uint64, now time.Duration) blockmap.News {
	news := l.Map.Learn(s, generation, chain, now)
	if news.OK && news.Len > 0 && l.c.linked.Load() > 0 {
		l.c.queueLearned(s, chain[:news.Len], news)
	}
	return news
}

// Announce sends the peers the blocks that s is about to hold. It is called before the engine
// answers, because the next turn may reach another node right after the answer. Most locations
// travel this way. Retract undoes it if the request fails.
func (l *Locations) Announce(s state.Slot, generation uint64, chain []uint64, known int) bool {
	e := l.c.backends.atSlot(s)
	if e == nil || l.c.linked.Load() == 0 || l.Map.Generation(s) != generation {
		return false
	}
	l.c.queueRuns(e, chain, min(known, len(chain)-1))
	return true
}

// Confirm records what was announced.
func (l *Locations) Confirm(s state.Slot, generation uint64, chain []uint64, now time.Duration) {
	l.Map.Learn(s, generation, chain, now)
}

// Retract takes an announcement back: a hint, as is Forget.
func (l *Locations) Retract(s state.Slot, generation uint64, chain []uint64, known int) {
	if l.Map.Generation(s) == generation {
		l.c.queueDropped(s, chain[min(known, len(chain)):])
	}
}

// Forget drops locations here, and tells the peers: a hint that repair may undo.
func (l *Locations) Forget(s state.Slot, chain []uint64, from int) {
	l.Map.Forget(s, chain, from)
	l.c.queueDropped(s, chain[min(max(from, 0), len(chain)):])
}

func (c *Cluster) queueDropped(s state.Slot, gone []uint64) {
	e := c.backends.atSlot(s)
	if e == nil || len(gone) == 0 || c.linked.Load() == 0 {
		return
	}
	r := wire.Run{Key: e.key, Generation: e.generation.Load(), Dropped: true, Hashes: gone[:min(len(gone), wire.MaxRun)]}
	c.outbox.add(&r, c.cfg.Now())
	signal(c.stir)
}

// queueLearned sends the new suffix of a chain. Of a known chain it sends only the leaf, whose refresh
// also refreshes its ancestors.
func (c *Cluster) queueLearned(s state.Slot, chain []uint64, news blockmap.News) {
	e := c.backends.atSlot(s)
	if e == nil {
		return
	}
	first := news.First
	if first >= len(chain) {
		if news.Idle < refreshEvery {
			return
		}
		first = len(chain) - 1
	}
	c.queueRuns(e, chain, first)
}

// queueRuns queues a chain from block first on.
func (c *Cluster) queueRuns(e *backendState, chain []uint64, first int) {
	r := wire.Run{Key: e.key, Generation: e.generation.Load()}
	for first < len(chain) {
		if first > 0 {
			r.Parent = chain[first-1]
		}
		next := min(first+wire.MaxRun, len(chain))
		r.Hashes = chain[first:next]
		c.outbox.add(&r, c.cfg.Now())
		first = next
	}
	signal(c.stir)
}

// Restarted starts a new generation of a backend on all nodes, because its engine lost its cache.
// It does nothing if a peer has already reported the same restart.
func (c *Cluster) Restarted(s state.Slot) {
	e := c.backends.atSlot(s)
	if e == nil {
		c.cfg.Map.Void(s)
		return
	}
	now := c.cfg.Now()
	if at := e.adopted.Swap(0); at != 0 && now-time.Duration(at) < sameRestart {
		return
	}
	next := e.generation.Add(1)
	c.cfg.Map.Void(s)
	c.facts.publishGeneration(e.id, next)
}

// sameRestart is how long after a peer this node may notice the same restart: the
// metrics of an idle backend are read every 16 s, give or take a tenth.
const sameRestart = 20 * time.Second

// adoptGeneration switches to a peer's newer generation, clearing the backend's locations.
func (c *Cluster) adoptGeneration(e *backendState, generation uint64) {
	for {
		own := e.generation.Load()
		if generation <= own {
			return
		}
		if e.generation.CompareAndSwap(own, generation) {
			e.adopted.Store(int64(max(c.cfg.Now(), 1)))
			c.cfg.Map.Void(e.slot)
			return
		}
	}
}
