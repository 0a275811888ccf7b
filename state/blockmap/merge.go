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
// expired in transit or is older than ForgetUnusedSince allows.
//
// With extend, the run's blocks and their known ancestors are refreshed as by Learn, but no
// deadline is shortened. That is for a delta. Without extend, missing blocks are inserted and none
// is refreshed. That is for a repair, so that nodes can't keep a location alive by passing it
// around. MergeLazily uses it too, for a delta whose ancestors need no refresh yet. In a full map
// or mirror a repair only replaces older locations, so it never brings back what was evicted.
//
// The order and grouping of runs don't affect which locations result. With extend they don't affect
// the runs' deadlines either.
func (m *Map) Merge(s state.BackendNumber, gen uint64, r Run, extend bool, now time.Duration) (added int) {
	idle := uint64(0)
	if r.Idle > 0 { // rounded up: it must not grow younger by being passed on
		idle = (uint64(r.Idle)-1)>>tickBits + 1
	}
	st := m.backends.make(s)
	if idle >= uint64(m.ttl) || st.hasLost(int64(ticks(now))-int64(idle)) {
		return 0
	}
	g := merger{
		number: s, st: st, gen: gen, now: ticks(now),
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
	number   state.BackendNumber
	st       *backendState
	gen      uint64
	now      uint64
	deadline uint32
	added    int

	// Valid while the lock is held:
	inc    uint16
	in     *incarnation
	parent uint32 // the block before, 0 if there is none or it is unknown
	held   uint32 // the backend's location of it
	gap    bool   // the block before is known, and not for this backend
}

// beginMerge sets g up after the lock was taken, and reports whether the merge can continue.
func (m *Map) beginMerge(g *merger) bool {
	if g.st.generation.Load() != g.gen {
		return false
	}
	g.inc = m.currentIncarnation(g.number, g.st)
	if g.inc == 0 {
		return false
	}
	g.in = m.incs.at(uint32(g.inc))
	m.clock = max(m.clock, g.now)
	return true
}

// setParent makes b the parent of the next block. held is the backend's location of b, or 0.
func (g *merger) setParent(b, held uint32) {
	g.parent, g.held, g.gap = b, held, b != 0 && held == 0
}

// enterBlock makes b the parent of the next block, and looks up the backend's location of it.
func (m *Map) enterBlock(g *merger, b uint32) {
	held := uint32(0)
	if b != 0 {
		held = m.find(b, g.inc)
	}
	g.setParent(b, held)
}

// markIncompletePrefix marks the parent if the backend holds its child but not the parent itself,
// so that walks don't infer its holders.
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
	// seen is the block at which the path's length last reached a power of two. Meeting it again
	// shows a cycle (Brent's method).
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
		g.gap = g.gap && lo <= known // otherwise the next call adds the missing parent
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

// extendBlock returns the backend's location of a block, 0 if there is none and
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
			m.setDeadline(e, g.deadline)
		} else if !g.in.unsorted {
			continue
		}
		m.move(path[i], e, at)
		at = path[i]
	}
}

const (
	// lazyDepth is the number of ancestors from which refreshing them costs more than a turn's new
	// blocks do.
	lazyDepth = 32
	// A refresh may be skipped for 1/lazyShare of a location's expected lifetime.
	lazyShare = 32
)

// MergeLazily is Merge of a delta, but refreshes the ancestors of a long chain only if their last
// refresh is older than 1/32 of their expected lifetime. Otherwise the new blocks take their
// parent's deadline, so the chain expires or is evicted that much early, and still from its leaf.
// They are also refreshed once a sixteenth of the map has been evicted since the last refresh:
// after a pause in the traffic, the ages of locations overstate their lifetime.
func (m *Map) MergeLazily(s state.BackendNumber, gen uint64, r Run, now time.Duration) (added int) {
	return m.Merge(s, gen, r, m.needsRefresh(s, r, ticks(now)), now)
}

// needsRefresh is false for a run whose blocks are all new and continue a long, recently used
// chain.
func (m *Map) needsRefresh(s state.BackendNumber, r Run, now uint64) bool {
	st := m.backends.get(s)
	if st == nil || r.Parent == 0 || len(r.Hashes) == 0 {
		return true
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	parent := m.lookup(r.Parent)
	if parent == 0 || st.inc == 0 || m.lookup(r.Hashes[0]) != 0 {
		return true
	}
	location := m.find(parent, st.inc)
	if location == 0 {
		return true
	}
	refreshed := m.entries.at(location).deadline - m.ttl
	allowed := min(uint64(m.expectedLifetime(st, uint32(now))/lazyShare), now-min(m.turnover.began[0], now))
	return !before(uint32(now), refreshed+uint32(allowed)) || !m.hasAncestors(parent, lazyDepth)
}

// turnover measures time by evictions, in periods in each of which 1/lazyShare of the map is
// evicted.
type turnover struct {
	began [2]uint64 // of the period before the current one, and of the current one, in ticks
	left  int       // evictions until the current one ends
}

// countEviction advances the turnover by one location.
func (m *Map) countEviction() {
	t := &m.turnover
	t.left--
	if t.left <= 0 {
		t.began = [2]uint64{t.began[1], m.clock}
		t.left = m.locations / lazyShare
	}
}

// expectedLifetime returns for how many ticks an unused location of a backend stays, up to
// RecentIdle: a refresh that is left out for longer would make a live conversation look old. The
// backend must have a location.
func (m *Map) expectedLifetime(st *backendState, now uint32) uint32 {
	in := m.incs.at(uint32(st.inc))
	fill := float64(m.locations) / float64(m.capacity())
	if mirror := st.mirror.Load(); mirror > 0 {
		fill = max(fill, float64(in.count)/float64(mirror))
	}
	oldest := max(int32(now+m.ttl-m.entries.at(in.oldest).deadline), 0)
	return uint32(min(float64(oldest)/fill, float64(m.ttl), float64(ticks(RecentIdle))))
}

func (m *Map) hasAncestors(b uint32, n int) bool {
	for ; n > 0 && b != 0; n-- {
		b = m.parent(m.entries.at(b))
	}
	return b != 0
}

// repair inserts a run's missing blocks in pieces, root first, so that each can be placed next to
// its parent.
func (m *Map) repair(g *merger, r Run) {
	n := m.recordableBlocks(g.st, len(r.Hashes))
	for lo := 0; lo < n; lo += m.piece {
		if !m.repairPiece(g, r, lo, min(n, lo+m.piece)) {
			return
		}
	}
}

// repairPiece inserts what is missing of a run's blocks lo to hi in one hold of
// the lock. It returns false when the rest is not to be inserted.
func (m *Map) repairPiece(g *merger, r Run, lo, hi int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.beginMerge(g) {
		return false
	}
	m.makeRoom(hi-lo, uint32(g.now), &g.deadline)
	if lo == 0 {
		m.enterBlock(g, m.blockBefore(r))
	} else {
		m.enterBlock(g, m.lookup(r.Hashes[lo-1]))
	}
	more := true
	for i, hash := range r.Hashes[lo:hi] {
		if i%prefetchGroup == 0 {
			m.prefetchLookups(r.Hashes[lo+i : hi])
		}
		if more = m.repairBlock(g, hash); !more {
			break
		}
	}
	m.trimToMirror(g.st, g.in, 2*m.piece)
	m.publishAge(g.in)
	return more
}

// repairBlock inserts a block if it is missing and fits, and reports whether the backend now holds
// it.
func (m *Map) repairBlock(g *merger, hash uint64) bool {
	b := m.lookupNext(g.parent, hash)
	location := uint32(0)
	if b != 0 {
		m.adoptOrphan(b, g.parent)
		location = m.find(b, g.inc)
	}
	if location == 0 || expired(m.entries.at(location).deadline, uint32(g.now)) {
		if !m.fits(g, location) {
			return false
		}
		location = m.repairLocation(g, hash, b, location)
		if b == 0 {
			b = location
		}
	}
	g.setParent(b, location)
	return true
}

// fits reports whether there is room for a location. An expired one needs none.
func (m *Map) fits(g *merger, location uint32) bool {
	if location != 0 {
		return true
	}
	if m.locations >= m.capacity() {
		return false
	}
	mirror := g.st.mirror.Load()
	return mirror == 0 || g.in.count < mirror || before(m.entries.at(g.in.oldest).deadline, g.deadline)
}

// repairLocation adds a location, or renews an expired one. Its deadline is capped at its parent's:
// on the sender the parent was used at least as recently, so a difference comes only from transit
// times.
func (m *Map) repairLocation(g *merger, hash uint64, b, location uint32) uint32 {
	deadline, parent := g.deadline, g.held
	if parent != 0 {
		switch at := m.entries.at(parent).deadline; {
		case expired(at, uint32(g.now)):
			g.gap, parent = true, 0
		case before(at, deadline):
			deadline = at
		}
	}
	m.markIncompletePrefix(g)
	at := m.positionBehindParent(g.in, deadline, parent)
	switch {
	case location != 0:
		m.setDeadline(m.entries.at(location), deadline)
	case b != 0:
		location = m.addFurther(b, g.inc, deadline)
	default:
		location = m.addBlock(hash, g.parent, g.inc, deadline)
	}
	m.move(location, m.entries.at(location), at)
	g.added++
	return location
}
