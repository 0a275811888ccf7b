package blockmap

// entry is one location. The first location of a block also carries the block;
// further ones refer to it. So there are exactly as many entries as locations,
// one pool serves both, and removing any location frees one entry. 36 bytes;
// with its share of the index, a location takes 44.
type entry struct {
	// key is the entry's key in the index. In a block, key and high are the low and the high half
	// of its hash; in a further location, high is the previous further location of the block.
	key, high uint32
	parent    uint32 // the block before this one, 0 if none is known; in a further location: its block
	more      uint32 // next further location of the block
	// older and newer link the locations of one incarnation, least recently
	// used first, which is also by deadline.
	older, newer uint32
	deadline     uint32
	inc          uint16 // incarnation whose location this is
	count        uint16 // locations of the block; 0 in a further location and in a free entry
	fan          uint16 // blocks whose parent is this one; stays at maxFan once there
	// version changes when a block with children is removed, so that they don't take the entry's
	// next block for their parent. Its top bit is incompletePrefix.
	version uint8
	// parentVersion is the parent's version at the adoption. Its top bit is leavesNoGhost.
	parentVersion uint8
}

const (
	maxFan = 1<<16 - 1
	// incompletePrefix marks a block whose locations may lack one that a child of it
	// has, since Forget took it. A walk visits such a block in any case.
	incompletePrefix = 1 << 7
	// leavesNoGhost marks a block between two milestones, at which no chain has ended or branched.
	// See ghosts.go.
	leavesNoGhost = 1 << 7
)

// furtherKey is where the index keeps the further location of a block for an
// incarnation.
func furtherKey(hash uint64, inc uint16) uint32 {
	return uint32(hash) ^ (uint32(inc)+1)*0x9E3779B1
}

// hash returns the hash of the block that e carries.
func (e *entry) hash() uint64 { return uint64(e.high)<<32 | uint64(e.key) }

// carries reports whether e carries the block of that hash.
func (e *entry) carries(hash uint64) bool { return e.hash() == hash && e.count != 0 }

func (e *entry) previous() uint32 { return e.high }

func (e *entry) setPrevious(i uint32) { e.high = i }

// lookup returns the block of that hash, 0 if it is unknown.
func (m *Map) lookup(hash uint64) uint32 {
	return m.index.find(uint32(hash), func(i uint32) bool { return m.entries.at(i).carries(hash) })
}

// lookupNext is lookup for the block that comes after the one in entry last. Blocks learned
// together nearly always got entries in a row, also out of the free list, so looking there first
// avoids the index's cache misses.
func (m *Map) lookupNext(last uint32, hash uint64) uint32 {
	if i := last + 1; i < m.entries.used && m.entries.at(i).carries(hash) {
		return i
	}
	return m.lookup(hash)
}

// find returns the location of block b for an incarnation, 0 if there is none.
func (m *Map) find(b uint32, inc uint16) uint32 {
	e := m.entries.at(b)
	if e.inc == inc {
		return b
	}
	if e.count == 1 {
		return 0
	}
	return m.index.find(furtherKey(e.hash(), inc), func(i uint32) bool {
		f := m.entries.at(i)
		return f.count == 0 && f.parent == b && f.inc == inc
	})
}

// allocEntry returns an unused entry; makeRoom has seen to it that there is one.
func (m *Map) allocEntry() uint32 {
	m.locations++
	if i := m.free; i != 0 {
		m.free = m.entries.at(i).newer
		return i
	}
	return m.entries.fresh()
}

func (m *Map) freeEntry(i uint32) {
	e := m.entries.at(i)
	*e = entry{newer: m.free, version: e.version &^ incompletePrefix}
	m.free = i
	m.locations--
}

// addBlock adds an unknown block with its first location.
func (m *Map) addBlock(hash uint64, parent uint32, inc uint16, deadline uint32) uint32 {
	i := m.allocEntry()
	e := m.entries.at(i)
	e.key, e.high = uint32(hash), uint32(hash>>32) // the rest of a free entry is blank
	e.deadline, e.inc, e.count = deadline, inc, 1
	m.index.add(&m.entries, e.key, i)
	m.adopt(i, parent)
	m.append(i, e)
	m.countAdded(inc)
	m.blocks++
	return i
}

// addFurther adds a location to a known block.
func (m *Map) addFurther(b uint32, inc uint16, deadline uint32) uint32 {
	i := m.allocEntry()
	e, block := m.entries.at(i), m.entries.at(b)
	*e = entry{
		key: furtherKey(block.hash(), inc), parent: b, more: block.more,
		deadline: deadline, inc: inc, version: e.version,
	}
	if e.more != 0 {
		m.entries.at(e.more).setPrevious(i)
	}
	block.more = i
	block.count++
	m.index.add(&m.entries, e.key, i)
	m.append(i, e)
	m.countAdded(inc)
	return i
}

// remove takes one location out, and its block with the last one.
func (m *Map) remove(i uint32) {
	e := m.entries.at(i)
	inc := e.inc
	m.unlink(e)
	switch {
	case e.count == 0:
		m.removeFurther(i, e)
	case e.count == 1:
		m.removeBlock(i, e)
	default:
		m.promote(i, e)
	}
	m.afterRemoval(inc)
}

func (m *Map) removeFurther(i uint32, e *entry) {
	if e.more != 0 {
		m.entries.at(e.more).setPrevious(e.previous())
	}
	block := m.entries.at(e.parent)
	if p := e.previous(); p != 0 {
		m.entries.at(p).more = e.more
	} else {
		block.more = e.more
	}
	block.count--
	m.index.remove(e.key, i)
	m.freeEntry(i)
}

// promote puts a further location of block b in the position of its first one.
func (m *Map) promote(b uint32, block *entry) {
	i := block.more
	e := m.entries.at(i)
	block.older, block.newer, block.deadline, block.inc = e.older, e.newer, e.deadline, e.inc
	m.relink(b, block)
	m.removeFurther(i, e)
}

func (m *Map) removeBlock(i uint32, e *entry) {
	if p := m.parent(e); p != 0 {
		if parent := m.entries.at(p); parent.fan < maxFan {
			parent.fan--
		}
	}
	if e.fan > 0 {
		// Children outlive it: they must not take the entry's next block for
		// their parent.
		e.version = (e.version + 1) &^ incompletePrefix
	}
	m.index.remove(e.key, i)
	m.freeEntry(i)
	m.blocks--
}

// parent returns the block before e, 0 if it is unknown or has been removed.
func (m *Map) parent(e *entry) uint32 {
	if e.parent == 0 {
		return 0
	}
	p := m.entries.at(e.parent)
	if p.count == 0 || p.version&^incompletePrefix != e.parentVersion&^leavesNoGhost {
		return 0
	}
	return e.parent
}

// adopt makes block b a child of parent, unless it is some block's child already.
func (m *Map) adopt(b, parent uint32) {
	e := m.entries.at(b)
	if parent == 0 || parent == b || m.parent(e) != 0 {
		return
	}
	p := m.entries.at(parent)
	e.parent = parent
	e.parentVersion = e.parentVersion&leavesNoGhost | p.version&^incompletePrefix
	if p.fan > 0 {
		p.keepGhost()
	}
	if p.fan < maxFan {
		p.fan++
	}
}

// Pools grow by chunks of 512: small enough that zeroing one under the lock
// takes microseconds, and every element size here fills Go's size classes
// without waste.
const (
	chunkBits = 9
	chunkLen  = 1 << chunkBits
	chunkMask = chunkLen - 1
)

// pool hands out numbers of elements that never move and are never given back to the heap: the
// caller keeps its own free list. Number 0 means none. The elements hold no pointers, so the
// garbage collector does not look into them.
type pool[T any] struct {
	chunks []*[chunkLen]T
	used   uint32 // numbers handed out, the reserved 0 included
	limit  uint32 // used never exceeds it
}

// newPool makes a pool of at most limit elements, number 0 included.
func newPool[T any](limit uint32) pool[T] {
	chunks := (uint64(limit) + chunkLen - 1) / chunkLen
	p := pool[T]{chunks: make([]*[chunkLen]T, 0, chunks), limit: limit}
	p.fresh()
	return p
}

func (p *pool[T]) at(i uint32) *T { return &p.chunks[i>>chunkBits][i&chunkMask] }

func (p *pool[T]) full() bool { return p.used >= p.limit }

// fresh returns a number never used before; the pool must not be full.
func (p *pool[T]) fresh() uint32 {
	if int(p.used>>chunkBits) == len(p.chunks) {
		p.chunks = append(p.chunks, new([chunkLen]T))
	}
	p.used++
	return p.used - 1
}
