package blockmap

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

// repairBlock inserts a block if it is missing and fits, and reports whether the slot now holds it.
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
		m.entries.at(location).deadline = deadline
	case b != 0:
		location = m.addFurther(b, g.inc, deadline)
	default:
		location = m.addBlock(hash, g.parent, g.inc, deadline)
	}
	m.move(location, m.entries.at(location), at)
	g.added++
	return location
}
