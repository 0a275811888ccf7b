package kvindex

import (
	"math/bits"
	"unsafe"
)

// table is an open-addressing hash table whose entries lie in the order of their
// hashes (ordered linear probing): an entry's home is proportional to its hash,
// its position is the home or the next positions after it, and there is no empty position
// between the two. Several entries may have the same hash; they lie side by side.
//
// It resizes incrementally between two sizes, small and large. An entry uses its home at the small
// size if that is below split, and otherwise its home at the large size. Growing lowers split and
// spreads out the entries that it passes; shrinking raises it. Both homes rise with the hash and
// large >= small, so the order holds throughout, and a scan by hash misses nothing, whatever moves
// meanwhile.
//
// Hashes must be uniform and not 0.
type table[V any] struct {
	// What a search needs comes first, on the cache line of a shard's lock.
	chunks              []*chunk[V] // the last one is always empty, so every search ends
	small, large, split uint64

	pool  *pool[V]
	owned int // allocated chunks
	room  int // positions, as far as spread out
	n     int // entries
	loose bool
	moved []moved[V]
}

// Load factors, in 64ths. The cost of an insert or removal grows quadratically as free space
// shrinks, so what counts is the densest part, which has not been spread out yet. Once that exceeds
// growLoad, each insert spreads out one batch until the cycle is over and the table is 0.77 full.
const (
	growLoad   = 55 // 0.86
	fullLoad   = 56 // 0.88: without memory to grow a table is full here
	denseLoad  = 60 // 0.94: or where its fullest part is so full
	shrinkLoad = 36 // 0.56
	// Where many entries have the same hash, a search runs past all the entries of the hashes
	// before: such a table is looser.
	looseGrowLoad   = 38 // 0.59
	looseShrinkLoad = 26 // 0.41
	cyclePart       = 8  // a cycle grows by one eighth
	minPositions    = 64
	near            = 8 // positions that findNear compares at once
)

// moved is an entry on its way to another position.
type moved[V any] struct {
	hash, position uint64
	val            V
}

func newTable[V any](p *pool[V]) table[V] {
	return table[V]{
		pool: p, chunks: []*chunk[V]{p.emptyChunk, p.emptyChunk},
		small: minPositions, large: minPositions, split: minPositions, room: minPositions,
	}
}

// scale is the home of a hash among n positions.
func scale(hash, n uint64) uint64 {
	home, _ := bits.Mul64(hash, n)
	return home
}

// home returns a hash's first possible position. It computes both candidates, since a branch would
// be unpredictable.
func (t *table[V]) home(hash uint64) uint64 {
	home, wider := scale(hash, t.small), scale(hash, t.large)
	if home >= t.split {
		home = wider
	}
	return home
}

// at returns the entry at a position.
func (t *table[V]) at(position uint64) *entry[V] { return t.chunks[position>>chunkBits].at(position) }

func (t *table[V]) hashAt(position uint64) uint64 { return t.at(position).hash() }

// val is the value at a position that has an entry.
func (t *table[V]) val(position uint64) *V { return &t.at(position).val }

// find returns the place of the first entry of a hash, or where it would be put.
func (t *table[V]) find(hash uint64) (position uint64, ok bool) {
	return t.findFrom(t.home(hash), hash)
}

func (t *table[V]) findFrom(position, hash uint64) (uint64, bool) {
	for {
		c := t.chunks[position>>chunkBits]
		for i := position & chunkMask; i < chunkLen; i++ {
			// An empty position is 0, and 0-1 is not less than anything.
			if x := c.at(i).hash(); x-1 >= hash-1 {
				return position&^chunkMask | i, x == hash
			}
		}
		position = position&^chunkMask + chunkLen
	}
}

// findNear is findFrom for a hash that is most likely among the next few positions: it compares
// them all, which is cheaper than a mispredicted branch.
func (t *table[V]) findNear(position, hash uint64) (uint64, bool) {
	if position&chunkMask > chunkLen-near {
		return t.findFrom(position, hash)
	}
	less := uint64(0)
	few := (*[near]entry[V])(unsafe.Pointer(t.at(position)))
	for i := range few {
		_, below := bits.Sub64(few[i].hash()-1, hash-1, 0)
		less += below
	}
	if less == near {
		return t.findFrom(position+near, hash)
	}
	return position + less, t.hashAt(position+less) == hash
}

// seek returns the place of the first entry whose hash is not below the given
// one; ok is false where there is none.
func (t *table[V]) seek(hash uint64) (position uint64, ok bool) {
	position, _ = t.find(max(hash, 1))
	for {
		if t.hashAt(position) != 0 {
			return position, true
		}
		position++
		if position&chunkMask == 0 {
			for position>>chunkBits < uint64(len(t.chunks)) && t.chunks[position>>chunkBits] == t.pool.emptyChunk {
				position += chunkLen
			}
		}
		if position>>chunkBits >= uint64(len(t.chunks)) {
			return 0, false
		}
	}
}

// nextEmpty is the first empty position from one on.
func (t *table[V]) nextEmpty(position uint64) uint64 {
	for t.hashAt(position) != 0 {
		position++
	}
	return position
}

// allocChunk allocates a position's chunk if needed. It returns false at the memory limit.
func (t *table[V]) allocChunk(position uint64) bool {
	i := position >> chunkBits
	if t.chunks[i] != t.pool.emptyChunk {
		return true
	}
	c := t.pool.take()
	if c == nil {
		return false
	}
	t.chunks[i] = c
	t.owned++
	if i == uint64(len(t.chunks))-1 {
		t.chunks = append(t.chunks, t.pool.emptyChunk)
	}
	return true
}

// insert puts an entry at a position that find or a walk along equal hashes returned,
// and moves those after it on. false: no memory, nothing is changed.
func (t *table[V]) insert(position, hash uint64, val V) bool {
	free := t.nextEmpty(position)
	if !t.allocChunk(free) {
		return false
	}
	t.shift(position, free)
	t.at(position).set(hash, val)
	t.n++
	return true
}

// shift moves the entries from a position on one position on, into the empty one.
func (t *table[V]) shift(position, free uint64) {
	for free > position {
		i := free & chunkMask
		if i == 0 {
			*t.at(free) = *t.at(free - 1)
			free--
			continue
		}
		c, from := t.chunks[free>>chunkBits], i-min(i, free-position)
		copy(c[from+1:i+1], c[from:i])
		free -= i - from
	}
}

// remove takes out the entry at a position and moves those after it back.
func (t *table[V]) remove(position uint64) {
	t.n--
	for e := t.at(position); ; {
		position++
		next := t.at(position)
		hash := next.hash()
		if hash == 0 || t.home(hash) == position {
			*e = entry[V]{}
			return
		}
		*e, e = *next, next
	}
}

// resizeBatch is how many positions one resize step moves: enough for sequential memory access, and
// few enough to take about a microsecond.
const resizeBatch = 64

// reserve makes room for one more entry, or returns false if the table is full. It may move
// entries.
func (t *table[V]) reserve() bool {
	limit := growLoad
	if t.loose {
		limit = looseGrowLoad
	}
	if (t.n+1)*64 <= t.densestSize()*limit || t.grow() {
		return true
	}
	return (t.n+1)*64 <= min(t.room*fullLoad, t.densestSize()*denseLoad)
}

// densestSize returns the table size that applies to its densest part.
func (t *table[V]) densestSize() int {
	if t.split == 0 {
		return int(t.large)
	}
	return int(t.small)
}

// shrinkStep shrinks a table with far too many positions by one step, and reports whether it can
// shrink further. It moves entries.
func (t *table[V]) shrinkStep() bool {
	limit := shrinkLoad
	if t.loose {
		limit = looseShrinkLoad
	}
	return t.room > minPositions && t.n*64 < t.room*limit && t.shrink()
}

// grow spreads out a batch of positions; false where there is no memory for it.
func (t *table[V]) grow() bool {
	if t.split == 0 {
		t.small, t.split = t.large, t.large
	}
	if t.small == t.large {
		t.large += max(t.large/cyclePart, minPositions/2)
		t.cover(t.large)
	}
	low := t.split - min(t.split, resizeBatch)
	if !t.rehome(low, t.split, low, t.split, low) {
		return false
	}
	// Entries below low still use the small size, the rest the large one. The chunks in between are
	// unused for a while.
	if low&chunkMask/resizeBatch == chunkLen/resizeBatch/2 {
		t.freeChunkIfEmpty(low>>chunkBits + 1)
	}
	return true
}

// shrink draws a batch of positions together; false where that is not possible.
func (t *table[V]) shrink() bool {
	if t.split == t.small {
		t.large = t.small
		smaller := max(t.large-t.large/(cyclePart+1), minPositions)
		if smaller == t.large {
			return false
		}
		t.small, t.split = smaller, 0
	}
	high := min(t.small, t.split+resizeBatch)
	if !t.rehome(t.split, high, t.split*t.large/t.small, high*t.large/t.small, high) {
		return false
	}
	if t.split == t.small {
		t.large = t.small
		t.release()
	}
	return true
}

// rehome sets the split to f. That moves the entries whose home at the small size is in [low,
// high); their current homes are between from and to. Without memory it changes nothing and returns
// false.
func (t *table[V]) rehome(low, high, from, to, f uint64) bool {
	first, end := t.collect(low, high, from, to)
	positions := t.large
	if f == high {
		positions = t.small
	}
	if !t.makeRoom(positions, high*t.large/t.small) {
		return false
	}
	if len(t.moved) > 0 {
		t.vacate(first, end)
	}
	t.split = f
	t.room = int(f + t.large - f*t.large/t.small)
	for i := range t.moved {
		m := &t.moved[i]
		if e := t.at(m.position); e.hash() == 0 {
			e.set(m.hash, m.val)
			t.n++
		} else {
			t.insert(m.position, m.hash, m.val)
		}
	}
	if cap(t.moved) > 16*resizeBatch {
		t.moved = nil
	}
	return true
}

// collect copies the entries that rehome moves, and returns where the first of them
// is and the position after the last.
func (t *table[V]) collect(low, high, from, to uint64) (first, end uint64) {
	t.moved = t.moved[:0]
	for position := from; ; position++ {
		e := t.at(position)
		hash := e.hash()
		if hash == 0 {
			if position >= to {
				return first, end
			}
			continue
		}
		home := scale(hash, t.small)
		if home >= high {
			return first, end
		}
		if home < low {
			continue
		}
		if len(t.moved) == 0 {
			first = position
		}
		end = position + 1
		t.moved = append(t.moved, moved[V]{hash: hash, val: e.val})
	}
}

// makeRoom assigns the collected entries their positions in a table of the given size, and
// allocates those. It also allocates room for the entries that they displace, which start at
// others.
func (t *table[V]) makeRoom(positions, others uint64) bool {
	if len(t.moved) == 0 {
		return true
	}
	next := scale(t.moved[0].hash, positions)
	for hash := t.hashAt(next); hash != 0 && hash < t.moved[0].hash; hash = t.hashAt(next) {
		next++
	}
	for i := range t.moved {
		m := &t.moved[i]
		m.position = max(next, scale(m.hash, positions))
		if !t.allocChunk(m.position) {
			return false
		}
		next = m.position + 1
	}
	for more := int64(next - others); more > 0; more-- {
		if others = t.nextEmpty(others); !t.allocChunk(others) {
			return false
		}
		others++
	}
	return true
}

// vacate empties the positions of what was collected, and moves what comes after back.
func (t *table[V]) vacate(first, end uint64) {
	t.n -= len(t.moved)
	for position := first; position < end; position++ {
		*t.at(position) = entry[V]{}
	}
	for next := first; ; end++ {
		e := t.at(end)
		hash := e.hash()
		if hash == 0 {
			return
		}
		to := max(next, t.home(hash))
		if to == end {
			return
		}
		*t.at(to), *e = *e, entry[V]{}
		next = to + 1
	}
}

// cover extends the chunk list to that many positions, plus the empty chunk at the end.
func (t *table[V]) cover(positions uint64) {
	for uint64(len(t.chunks)) < positions>>chunkBits+2 {
		t.chunks = append(t.chunks, t.pool.emptyChunk)
	}
}

// release gives back the chunks beyond the last position that have become empty.
func (t *table[V]) release() {
	for last := len(t.chunks) - 1; last > 1 && uint64(last-1)<<chunkBits >= t.large; last-- {
		if !t.freeChunkIfEmpty(uint64(last - 1)) {
			return
		}
		t.chunks[last] = nil
		t.chunks = t.chunks[:last]
	}
}

// freeChunkIfEmpty gives a chunk back if it is empty.
func (t *table[V]) freeChunkIfEmpty(i uint64) bool {
	c := t.chunks[i]
	if c == t.pool.emptyChunk {
		return true
	}
	for i := range c {
		if c[i].hash() != 0 {
			return false
		}
	}
	t.pool.give(c)
	t.chunks[i] = t.pool.emptyChunk
	t.owned--
	return true
}

// discard empties the table at once.
func (t *table[V]) discard() {
	t.pool.discard(t.owned)
	*t = newTable(t.pool)
}
