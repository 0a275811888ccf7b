package blockmap

import (
	"slices"
	"time"

	"kvca/state"
)

// Run is a path of blocks that one backend holds, in the form that nodes exchange.
type Run struct {
	// Parent is the block before the first one; 0 for a root, or if unknown.
	Parent uint64
	// Hashes are the blocks, each the child of the one before.
	Hashes []uint64
	// Idle is for how long the blocks have not been used.
	Idle time.Duration
}

// Merge records a peer's run for s in the local generation gen, and returns how many locations were
// new or had expired. It does nothing if gen is not the current generation of s, or if the run has
// expired in transit.
//
// With extend the run is a delta: its blocks and their known ancestors are refreshed as by Learn,
// but no deadline is shortened. Without extend it is a repair: missing blocks are inserted and none
// is refreshed, so nodes can't keep a location alive by passing it around. In a full map or mirror
// a repair only replaces older locations, so it never brings back what was evicted.
//
// The order and grouping of runs don't affect which locations result. With extend they don't affect
// the runs' deadlines either.
func (m *Map) Merge(s state.Slot, gen uint64, r Run, extend bool, now time.Duration) (added int) {
	idle := uint64(0)
	if r.Idle > 0 { // rounded up: it must not grow younger by being passed on
		idle = (uint64(r.Idle)-1)>>tickBits + 1
	}
	if idle >= uint64(m.ttl) {
		return 0
	}
	g := merger{
		slot: s, st: m.slots.make(s), gen: gen, now: ticks(now),
		deadline: uint32(ticks(now)) + m.ttl - uint32(idle),
	}
	if extend {
		m.extend(&g, r)
	} else {
		m.repair(&g, r)
	}
	return g.added
}

// merger is the state of a Merge.
type merger struct {
	slot     state.Slot
	st       *slotState
	gen      uint64
	now      uint64
	deadline uint32
	added    int

	// Valid while the lock is held:
	inc    uint16
	in     *incarnation
	parent uint32 // the block before, 0 if there is none or it is unknown
	held   uint32 // the slot's location of it
	gap    bool   // the block before is known, and not for this slot
}

// beginMerge sets g up after the lock was taken, and reports whether the merge can continue.
func (m *Map) beginMerge(g *merger) bool {
	if g.st.generation.Load() != g.gen {
		return false
	}
	g.inc = m.currentIncarnation(g.slot, g.st)
	if g.inc == 0 {
		return false
	}
	g.in = m.incs.at(uint32(g.inc))
	m.clock = max(m.clock, g.now)
	return true
}

// setParent makes b the parent of the next block. held is the slot's location of b, or 0.
func (g *merger) setParent(b, held uint32) {
	g.parent, g.held, g.gap = b, held, b != 0 && held == 0
}

// enterBlock makes b the parent of the next block, and looks up the slot's location of it.
func (m *Map) enterBlock(g *merger, b uint32) {
	held := uint32(0)
	if b != 0 {
		held = m.find(b, g.inc)
	}
	g.setParent(b, held)
}

// markIncompletePrefix marks the parent if the slot holds its child but not the parent itself, so
// that walks don't infer its holders.
func (m *Map) markIncompletePrefix(g *merger) {
	if g.gap {
		m.entries.at(g.parent).version |= incompletePrefix
	}
}

// blockBefore returns the block before a run, 0 if it is unknown.
func (m *Map) blockBefore(r Run) uint32 {
	if r.Parent != 0 {
		if b := m.lookup(r.Parent); b != 0 {
			return b
		}
	}
	if len(r.Hashes) > 0 {
		if b := m.lookup(r.Hashes[0]); b != 0 {
			return m.parent(m.entries.at(b))
		}
	}
	return 0
}

// ancestors appends the known blocks before a run, from the root on.
func (m *Map) ancestors(path []uint64, r Run) []uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	seen, turn := uint64(0), 1
	for b := m.blockBefore(r); b != 0; {
		e := m.entries.at(b)
		if len(path) > 0 && e.hash() == seen {
			break // a chain that repeats a block can lead in a circle
		}
		if path = append(path, e.hash()); len(path) == turn {
			seen, turn = e.hash(), 2*turn
		}
		b = m.parent(e)
		if b != 0 && len(path)%walkPiece == 0 {
			next := m.entries.at(b).hash()
			m.mu.RUnlock()
			m.mu.RLock()
			b = m.lookup(next)
		}
	}
	slices.Reverse(path)
	return path
}

// extend merges a delta. The known ancestors and the run are worked as one chain, as Learn does: in
// pieces from its end, each linked from its leaf to its root.
func (m *Map) extend(g *merger, r Run) {
	var scratch [128]uint64
	chain := m.ancestors(scratch[:0], r)
	known := len(chain)
	chain = append(chain, r.Hashes...)
	chain = chain[:m.recordableBlocks(g.st, len(chain))]
	for hi := len(chain); hi > 0; {
		lo := (hi - 1) / m.piece * m.piece
		if !m.extendPiece(g, chain, min(known, len(chain)), lo, hi) {
			return
		}
		hi = lo
	}
}

// extendPiece merges chain[lo:hi] in one hold of the lock. In chain[:known] it only refreshes
// existing locations.
func (m *Map) extendPiece(g *merger, chain []uint64, known, lo, hi int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.beginMerge(g) {
		return false
	}
	m.makeRoom(max(0, hi-max(lo, known)), uint32(g.now), nil)
	if g.setParent(0, 0); lo > 0 {
		m.enterBlock(g, m.lookup(chain[lo-1]))
		g.gap = g.gap && lo <= known // else the next piece closes it
	}
	at := m.newestPosition(g.in, g.deadline)
	var path [maxPiece]uint32
	prefetched := 0
	for i, hash := range chain[lo:hi] {
		if i >= prefetched && (lo+i >= known || i > 0 && path[i-1] == 0) {
			m.prefetchLookups(chain[lo+i : hi])
			prefetched = i + prefetchGroup
		}
		path[i] = m.extendBlock(g, hash, lo+i >= known)
	}
	if hi < len(chain) {
		if b := m.lookup(chain[hi]); b != 0 {
			m.adoptOrphan(b, g.parent)
			m.markIncompletePrefix(g)
		}
	}
	m.relinkPath(g, path[:hi-lo], at)
	m.trimToMirror(g.st, g.in, 2*m.piece)
	m.publishAge(g.in)
	return true
}

// extendBlock returns the slot's location of a block, 0 if there is none and
// none is to be added.
func (m *Map) extendBlock(g *merger, hash uint64, add bool) (location uint32) {
	b := m.lookupNext(g.parent, hash)
	switch {
	case b != 0:
		m.adoptOrphan(b, g.parent)
		location = m.find(b, g.inc)
		if location != 0 && expired(m.entries.at(location).deadline, uint32(g.now)) {
			g.added++
		}
	case add:
		b = m.addBlock(hash, g.parent, g.inc, g.deadline)
		location = b
		g.added++
	}
	if location == 0 && add {
		location = m.addFurther(b, g.inc, g.deadline)
		g.added++
	}
	if location != 0 {
		m.markIncompletePrefix(g)
	}
	g.setParent(b, location)
	return location
}

// relinkPath raises the deadlines of a path's locations and moves them in the list, leaf first, so
// that parents end up newer. In a sorted list, a location with a later deadline stays where it is.
func (m *Map) relinkPath(g *merger, path []uint32, at uint32) {
	for i := len(path) - 1; i >= 0; i-- {
		if path[i] == 0 {
			continue
		}
		e := m.entries.at(path[i])
		if !before(g.deadline, e.deadline) {
			e.deadline = g.deadline
		} else if !g.in.unsorted {
			continue
		}
		m.move(path[i], e, at)
		at = path[i]
	}
}
