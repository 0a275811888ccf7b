package blockmap

import (
	"math/bits"

	"kvca/state"
)

const (
	// maxGhostBytes holds half a million ghosts, which are 67 million tokens in blocks of 512
	// bytes.
	maxGhostBytes = 4 << 20
	// A map has one byte of ghosts for each bytesPerGhostByte of Config.MaxBytes.
	bytesPerGhostByte = 24
	ghostBytes        = 8
	// milestonesPerDoubling is how many milestones lie between a length and its double, until they
	// are maxMilestoneStep apart.
	milestonesPerDoubling = 8
	// maxMilestoneStep is the greatest distance of two milestones, in blocks. It is a power of two.
	maxMilestoneStep = 16
	// gapsPerSkip is after how many milestones without a ghost Recall begins to skip one more. A
	// new prompt of 2,000 blocks then takes about 25 reads.
	gapsPerSkip = 2
)

// ghost has these fields, from its high bits on. The zero value is an empty position.
//
//	23 bits  the top of the block's hash
//	16 bits  the backend's number
//	 3 bits  the backend's generation
//	 1 bit   the location was void
//	 1 bit   the backend's mirror was full
//	20 bits  the backend's backendState.added less the block's depth, in units of addedUnit
type ghost uint64

const (
	ghostHashShift       = 41
	ghostBackendShift    = 25
	ghostGenerationShift = 22
	ghostGenerations     = 8
	ghostVoid            = 1 << 21
	ghostEvicted         = 1 << 20
	addedRange           = 1 << 20
	addedUnit            = 8
)

func (g ghost) backend() state.BackendNumber { return state.BackendNumber(g >> ghostBackendShift) }

// depth is Recalled.Depth, given the state of the block's backend. It is up to addedUnit too high.
// The caller holds Map.mu.
func (g ghost) depth(st *backendState) uint64 {
	return (st.added - uint64(g)*addedUnit) % (addedRange * addedUnit)
}

// fate returns what happened to the block, given the state of its backend. The caller holds Map.mu.
func (g ghost) fate(st *backendState) Fate {
	switch {
	case g&ghostVoid != 0:
		return Lost
	case g&ghostEvicted != 0 || g.depth(st) >= uint64(st.mirror.Load()):
		return Evicted
	case uint64(g)>>ghostGenerationShift%ghostGenerations != st.generation.Load()%ghostGenerations:
		return Lost
	}
	return Unused
}

// Fate is what has become of a block that the map has dropped.
type Fate uint8

const (
	// Evicted means that its backend has since been sent a whole cache of other blocks, or that the
	// cache's size is unknown.
	Evicted Fate = iota
	// Lost means that its backend has restarted, was flushed or is gone.
	Lost
	// Unused means that only the map has dropped it, mostly for the TTL. Its backend should still
	// hold it.
	Unused

	fates
)

// Recalled is the deepest ghost of one fate.
type Recalled struct {
	// Blocks counts the leading blocks up to and with the ghost. It is 0 without one.
	Blocks  int
	Backend state.BackendNumber
	// Depth is how many blocks that backend has got since it last used the ghost's. One that was
	// dropped and got again counts twice. It wraps around at 8 million, and says nothing if the
	// fate is Lost.
	Depth int
}

// Ghosts is what the map remembers of a chain's dropped blocks.
//
// A prompt that an engine has evicted looks like a new one, since the map has dropped it too. To
// distinguish them, a block leaves a ghost of 8 bytes when its last location goes. Ghosts explain
// misses, and show how large a cache is. Decisions read them only while caches are found to be
// larger than their mirrors.
//
// The table has one position for each hash, and a newer ghost overwrites an older one. That costs
// little, because any ghost that survives proves all the blocks before it.
//
// For the same reason most blocks of a long chain need no ghost, which would cost each a cache
// miss. Those leave one at which a chain has ended or branched, those that a peer has reported, and
// milestones: the first 16 blocks, then every 2nd, from block 32 every 4th, from 64 every 8th, and
// from 128 every 16th. A prompt that leaves a dropped chain between two milestones is recalled up
// to the earlier one, which is at most 11 % short.
type Ghosts struct {
	// Deepest is indexed by Fate.
	Deepest [fates]Recalled
	// UnusedOnOwn is Deepest[Unused].Blocks for the backend that the caller has named.
	UnusedOnOwn int
}

// ghostCount returns the size of the table for a Config.MaxBytes. It is a power of two.
func ghostCount(maxBytes int64) int {
	count := uint(min(maxBytes/bytesPerGhostByte, maxGhostBytes) / ghostBytes)
	return 1 << bits.Len(count) / 2
}

// milestoneStep returns the distance of the milestones after the given number of leading blocks. It
// is a power of two.
func milestoneStep(blocks int) int {
	return min(1<<bits.Len(uint(blocks)/(2*milestonesPerDoubling)), maxMilestoneStep)
}

// isMilestone reports whether the last of the given number of leading blocks is a milestone.
func isMilestone(blocks int) bool { return blocks&(milestoneStep(blocks)-1) == 0 }

// nextMilestone returns the leading blocks up to and with a later milestone. It passes over skip of
// them.
func nextMilestone(blocks, skip int) int {
	for range skip + 1 {
		step := milestoneStep(blocks)
		blocks += step - blocks&(step-1)
	}
	return blocks
}

// leavesGhost reports whether e is the last location of a block that needs a ghost.
func (e *entry) leavesGhost() bool { return e.count == 1 && e.parentVersion&leavesNoGhost == 0 }

func (e *entry) skipGhost() { e.parentVersion |= leavesNoGhost }

func (e *entry) keepGhost() { e.parentVersion &^= leavesNoGhost }

// countAdded counts a new location, which brings the unused blocks of its backend nearer to their
// eviction.
func (m *Map) countAdded(inc uint16) { m.backends.get(m.incs.at(uint32(inc)).number).added++ }

// retire removes a location that has expired, is evicted or is void. A block's last location may
// leave a ghost.
func (m *Map) retire(i uint32) {
	if e := m.entries.at(i); e.leavesGhost() && m.ghostCount > 0 {
		if m.ghosts == nil {
			m.ghosts = make([]ghost, m.ghostCount)
		}
		*m.ghostOf(e.hash()) = m.newGhost(e)
	}
	m.remove(i)
}

// ghostOf returns the position of a hash. The table must exist.
func (m *Map) ghostOf(hash uint64) *ghost { return &m.ghosts[hash&uint64(m.ghostCount-1)] }

// newGhost returns the ghost of a block whose location is void, or the oldest of its backend.
func (m *Map) newGhost(e *entry) ghost {
	in := m.incs.at(uint32(e.inc))
	st := m.backends.get(in.number)
	g := e.hash()>>ghostHashShift<<ghostHashShift | uint64(in.number)<<ghostBackendShift |
		st.generation.Load()%ghostGenerations<<ghostGenerationShift | (st.added-uint64(in.count))/addedUnit%addedRange
	if in.dead {
		g |= ghostVoid
	}
	if in.count >= st.mirror.Load() {
		g |= ghostEvicted
	}
	return ghost(g)
}

// findGhost returns a block's ghost. A void block that is not reclaimed yet has one too, since
// requests follow a flush at once.
func (m *Map) findGhost(hash uint64) (g ghost, found bool) {
	if m.firstDead != 0 {
		if b := m.lookup(hash); b != 0 && m.incs.at(uint32(m.entries.at(b).inc)).dead {
			return m.newGhost(m.entries.at(b)), true
		}
	}
	if m.ghosts == nil {
		return 0, false
	}
	g = *m.ghostOf(hash)
	return g, g != 0 && uint64(g)>>ghostHashShift == hash>>ghostHashShift
}

// Recall looks for the ghosts of chain[from:]. own is the backend of Ghosts.UnusedOnOwn. It takes a
// read lock.
func (m *Map) Recall(chain []uint64, from int, own state.BackendNumber) (found Ghosts) {
	if from >= len(chain) {
		return found
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	deepest := max(from, 0)
	m.prefetchGhosts(chain, deepest)
	gaps, reads := 0, 0
	for n := nextMilestone(deepest, 0); n <= len(chain); n = nextMilestone(n, gaps/gapsPerSkip) {
		reads++
		if reads%walkPiece == 0 { // let a writer in
			m.mu.RUnlock()
			m.mu.RLock()
		}
		gaps++
		if m.recallLast(chain[:n], own, &found) {
			deepest = n
			gaps = 0
		}
	}
	// Only the chain's end is read between milestones. A ghost at an earlier end may be older than
	// those around it.
	for n := min(nextMilestone(deepest, 0)-1, len(chain)); n > deepest; n-- {
		if m.recallLast(chain[:n], own, &found) {
			break
		}
	}
	return found
}

// recallLast adds the ghost of a chain's last block to found, and reports whether there is one. The
// caller holds Map.mu.
func (m *Map) recallLast(chain []uint64, own state.BackendNumber, found *Ghosts) bool {
	g, ok := m.findGhost(chain[len(chain)-1])
	if !ok {
		return false
	}
	st := m.backends.get(g.backend())
	fate := g.fate(st)
	found.Deepest[fate] = Recalled{Blocks: len(chain), Backend: g.backend(), Depth: int(g.depth(st))}
	if fate == Unused && g.backend() == own {
		found.UnusedOnOwn = len(chain)
	}
	return true
}
