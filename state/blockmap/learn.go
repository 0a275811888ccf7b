package blockmap

import (
	"time"

	"kvca/state"
)

// Learn records that s, in generation gen, holds every block of chain, refreshes the blocks that
// were known, and returns what has changed. It does nothing if gen is not the current generation of
// s.
//
// The chain is linked from its leaf to its root, so that the root is the most
// recent: eviction takes leaves first, and what a backend holds stays closed
// under prefixes. That is also why a long chain is worked in pieces from its
// end: until the last piece is in, the chain is not known from its root.
func (m *Map) Learn(s state.BackendNumber, gen uint64, chain []uint64, now time.Duration) LearnResult {
	st := m.backends.make(s)
	chain = chain[:m.recordableBlocks(st, len(chain))]
	result := LearnResult{First: len(chain), Len: len(chain), OK: st.generation.Load() == gen}
	for hi := len(chain); hi > 0; {
		lo := (hi - 1) / m.piece * m.piece
		if !m.learnPiece(s, gen, chain, lo, hi, ticks(now), &result) {
			return LearnResult{Added: result.Added}
		}
		hi = lo
	}
	return result
}

// recordableBlocks returns how many of a chain's n blocks fit into the map and the backend's
// mirror. The others would be evicted at once.
func (m *Map) recordableBlocks(st *backendState, n int) int {
	n = min(n, m.capacity())
	if mirror := st.mirror.Load(); mirror > 0 {
		n = min(n, int(mirror))
	}
	return n
}

// learnPiece learns chain[lo:hi] in one hold of the lock; it returns false when
// the rest is not to be learned.
func (m *Map) learnPiece(s state.BackendNumber, gen uint64, chain []uint64, lo, hi int, now uint64, result *LearnResult) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	st := m.backends.get(s)
	if st.generation.Load() != gen {
		return false
	}
	inc := m.currentIncarnation(s, st)
	if inc == 0 {
		return false
	}
	m.clock = max(m.clock, now)
	likelyNew := hi < len(chain) && result.First == hi // the piece behind is new from its start
	if likelyNew {
		m.prefetchBuckets(chain[max(lo-1, 0):hi])
	}
	m.makeRoom(hi-lo, uint32(now), nil)

	in := m.incs.at(uint32(inc))
	l := learner{inc: inc, now: uint32(now), blocks: lo, deadline: m.deadline(in, uint32(now)), prefetched: likelyNew}
	if lo > 0 {
		l.parent = m.lookup(chain[lo-1])
	}
	m.learnBlocks(&l, chain[lo:hi])
	if hi < len(chain) {
		m.adoptOrphan(m.lookup(chain[hi]), l.parent)
	} else {
		m.entries.at(l.parent).keepGhost()
		result.Idle = time.Duration(l.idle) << tickBits
	}
	if l.added > 0 {
		result.Added += l.added
		result.First = lo + l.known
	}
	m.trimToMirror(st, in, 2*m.piece)
	m.publishAge(in)
	return true
}

// learner is the state of learnPiece along its way from root to leaf.
type learner struct {
	inc      uint16
	now      uint32
	deadline uint32
	parent   uint32 // the block before, 0 at the root
	blocks   int    // of the chain, up to and with parent
	added    int
	known    int              // blocks before the first that was added
	idle     uint32           // of the last block
	path     [maxPiece]uint32 // the locations so far

	prefetched bool // the buckets of all blocks still to come
}

// deadline returns the deadline for locations learned now. It is never before the newest
// location's, which keeps the list sorted when callers race between clock and lock.
func (m *Map) deadline(in *incarnation, now uint32) uint32 {
	deadline := now + m.ttl
	if in.newest != 0 {
		if newest := m.entries.at(in.newest).deadline; before(deadline, newest) {
			return newest
		}
	}
	return deadline
}

// learnBlocks finds or adds the locations from the root on, where each block
// has its parent at hand, then links them from the leaf on.
func (m *Map) learnBlocks(l *learner, chain []uint64) {
	ahead := lookahead{last: l.parent}
	for i, hash := range chain {
		l.path[i] = m.learnBlock(l, hash)
		if l.added == 0 {
			l.known = i + 1
		}
		if l.path[i] != l.parent && i%prefetchGroup == 0 { // other backends hold this prefix too
			m.prefetchFurther(chain[i+1:], l.inc)
		}
		switch {
		case l.prefetched:
		case l.added > 0:
			m.prefetchBuckets(chain[i+1:])
			l.prefetched = true
		default:
			m.lookAhead(&ahead, l.parent, chain[i+1:])
		}
	}
	l.idle = m.idle(m.entries.at(l.path[len(chain)-1]).deadline, l.now)
	for i := len(chain) - 1; i >= 0; i-- {
		m.touch(l.path[i], l.deadline)
	}
}

// learnBlock returns the location of the block, added if need be.
func (m *Map) learnBlock(l *learner, hash uint64) (location uint32) {
	l.blocks++
	b := m.lookupNext(l.parent, hash)
	if b == 0 {
		l.added++
		l.parent = m.addBlock(hash, l.parent, l.inc, l.deadline)
		if !isMilestone(l.blocks) {
			m.entries.at(l.parent).skipGhost()
		}
		return l.parent
	}
	m.adoptOrphan(b, l.parent)
	l.parent = b
	location = m.find(b, l.inc)
	if location == 0 {
		l.added++
		return m.addFurther(b, l.inc, l.deadline)
	}
	if expired(m.entries.at(location).deadline, l.now) {
		l.added++
	}
	return location
}

// adoptOrphan links a block without a known parent to parent. It marks the parent, since the block
// may have holders that the parent lacks.
func (m *Map) adoptOrphan(b, parent uint32) {
	if b == 0 || parent == 0 || m.parent(m.entries.at(b)) != 0 {
		return
	}
	m.adopt(b, parent)
	m.entries.at(parent).version |= incompletePrefix
}

// makeRoom evicts until n locations can be added: the void ones first, then the
// soonest to expire. If keepFrom is set, it stops at the first location with that deadline or a
// later one.
func (m *Map) makeRoom(n int, now uint32, keepFrom *uint32) {
	for k := 0; m.capacity()-m.locations < n; k++ {
		if m.reclaim(1) > 0 {
			continue
		}
		in, i := m.nextToExpire()
		if keepFrom != nil && !before(m.entries.at(i).deadline, *keepFrom) {
			return
		}
		if k == 0 {
			m.prefetchOldest(in, n-(m.capacity()-m.locations))
		}
		m.countRemoval(m.entries.at(i).deadline, now)
		m.retire(i)
	}
}

// countRemoval counts a location that makes room. Under a long TTL any map fills, so only a recent
// one shows a lack of memory.
func (m *Map) countRemoval(deadline, now uint32) {
	if expired(deadline, now) {
		m.expired++
		return
	}
	m.countEviction()
	idle := uint64(m.idle(deadline, now))
	if idle >= ticks(RecentIdle) {
		m.expired++
		return
	}
	m.evicted++
	m.fullUntil = m.clock + ticks(RecentIdle) - idle
}

// LearnResult is what a Learn has changed: enough to send other nodes the difference instead of the
// chain.
type LearnResult struct {
	// Added counts the new locations, including those that had expired or that the mirror evicted
	// while a long chain was being learned.
	Added int
	// First is the index of the first block that was new to the backend or had
	// expired; Len where all were known.
	First int
	// Len is how many leading blocks were recorded. It is less than the chain's length if the map
	// or the mirror is smaller.
	Len int
	// Idle is for how long the last recorded block had been unused; 0 if it is new. A refresh after
	// a short time is hardly worth sending.
	Idle time.Duration
	// OK is false where nothing was recorded, since the generation is not the
	// backend's current one. Only Added counts then.
	OK bool
}

// idle is for how long a location with that deadline has not been used, in
// ticks; 0 for one that counts as new.
func (m *Map) idle(deadline, now uint32) uint32 {
	idle := int32(now - (deadline - m.ttl))
	if idle < 0 || uint32(idle) >= m.ttl {
		return 0
	}
	return uint32(idle)
}

// Forget drops the locations of s of chain[from:], which the engine has
// evidently evicted. What s holds of other chains with the same prefix stays:
// until that is refreshed or gone, a walk may believe that s holds the gap too.
func (m *Map) Forget(s state.BackendNumber, chain []uint64, from int) {
	from = max(from, 0)
	for hi := len(chain); hi > from; hi -= m.piece {
		m.forgetPiece(s, chain[max(from, hi-m.piece):hi])
	}
}

func (m *Map) forgetPiece(s state.BackendNumber, chain []uint64) {
	st := m.backends.get(s)
	if st == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if st.inc == 0 {
		return
	}
	for i := len(chain) - 1; i >= 0; i-- {
		b := m.lookup(chain[i])
		if b == 0 {
			continue
		}
		location := m.find(b, st.inc)
		if location == 0 {
			continue
		}
		if e := m.entries.at(b); e.fan > 0 {
			e.version |= incompletePrefix
		}
		m.remove(location)
	}
}
