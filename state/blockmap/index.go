package blockmap

import (
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
	"unsafe"
)

// index finds entries by a 32-bit key. It is a hash table with open addressing, in shards that
// double one by one, so no call rehashes more than one shard. Adding an entry, removing one and
// looking for an unknown key each touch one cache line in most cases, and no other entry.
type index struct {
	shards []shard
	// multiplier mixes the keys. It is random, so that a client can't aim its prompts at one shard.
	multiplier uint64
	// entryMask covers the bits that an entry's number needs. A position keeps its key's bits in
	// the others, so that two equal tags rarely make a search read an entry.
	entryMask uint32
}

const (
	// A full map uses bucketLoad of the positions in a bucket, on average.
	bucketSize = 12
	bucketLoad = 8
	// shardLen is the number of entries that a full map has for each shard of the index.
	shardLen = 2048
)

// shard is a table of its own. An entry is in its home bucket, or in the next one that had room.
type shard struct {
	buckets []bucket // a power of two, or none
	count   int
}

// bucket fills one cache line.
type bucket struct {
	tags    [bucketSize]uint8 // eight bits of each entry's key; 0 for a free position
	passed  overflow
	entries [bucketSize]uint32
}

// overflow counts the entries that found a bucket full and lie further on, in four bits for each of
// eight classes of tags. A search ends where its class has none, so a removal needs no tombstone.
// A counter that reaches 15 stays there, which only makes searches longer.
type overflow uint32

const maxOverflow = 15

func (o overflow) count(tag uint8) uint32 { return uint32(o) >> (tag % 8 * 4) & maxOverflow }

// add changes the counter of a tag's class by 1 or -1.
func (o *overflow) add(tag uint8, delta int32) {
	if o.count(tag) < maxOverflow {
		*o += overflow(delta << (tag % 8 * 4))
	}
}

// newIndex makes an empty index for at most limit entries.
func newIndex(limit uint32) index {
	shards := (uint64(limit) + shardLen - 1) / shardLen
	return index{shards: make([]shard, shards), multiplier: rand.Uint64() | 1, entryMask: 1<<bits.Len32(limit) - 1}
}

// locate returns a key's shard, its home there before wrapping, and its tag, which is never 0.
func (x *index) locate(key uint32) (s *shard, home uint32, tag uint8) {
	mixed := uint64(key) * x.multiplier
	return &x.shards[mixed>>32*uint64(len(x.shards))>>32], uint32(mixed >> 24), max(uint8(mixed>>16), 1)
}

// at returns the bucket at a position, which wraps around. The shard must have buckets.
func (s *shard) at(position uint32) *bucket { return &s.buckets[position&uint32(len(s.buckets)-1)] }

// match returns one bit for each position that has the tag.
func (b *bucket) match(tag uint8) uint32 {
	pattern := uint64(tag) * 0x0101010101010101
	first := zeroBytes(binary.LittleEndian.Uint64(b.tags[:]) ^ pattern)
	last := zeroBytes(binary.LittleEndian.Uint64(b.tags[bucketSize-8:]) ^ pattern)
	return first | last<<(bucketSize-8)
}

// zeroBytes returns one bit for each byte of word that is 0.
func zeroBytes(word uint64) uint32 {
	const low7 = 0x7F7F7F7F7F7F7F7F
	highBits := ^((word&low7 + low7) | word | low7)
	return uint32(highBits * 0x0002040810204081 >> 56) // gathers them in the top byte
}

// find returns the entry of that key for which wanted is true, 0 if there is none. wanted may also
// be asked about entries of other keys.
func (x *index) find(key uint32, wanted func(i uint32) bool) uint32 {
	s, home, tag := x.locate(key)
	for step := range uint32(len(s.buckets)) {
		b := s.at(home + step)
		for matches := b.match(tag); matches != 0; matches &= matches - 1 {
			stored := b.entries[bits.TrailingZeros32(matches)]
			if (stored^key)&^x.entryMask == 0 && wanted(stored&x.entryMask) {
				return stored & x.entryMask
			}
		}
		if b.passed.count(tag) == 0 {
			break
		}
	}
	return 0
}

// add enters entry i, which is not in the index, under its key. A shard that grows reads the keys
// of the others from entries.
func (x *index) add(entries *pool[entry], key, i uint32) {
	s, home, tag := x.locate(key)
	if s.full() {
		x.grow(entries, s)
	}
	s.count++
	for position := home; ; position++ {
		b := s.at(position)
		if free := b.match(0); free != 0 {
			position := bits.TrailingZeros32(free)
			b.tags[position], b.entries[position] = tag, key&^x.entryMask|i
			return
		}
		b.passed.add(tag, 1)
	}
}

// full reports whether the shard must grow before it takes another entry. At the size that the
// memory bound allows for, it grows only if nearly all positions are taken. That is 17 standard
// deviations above the mean, and needs hundreds of equal keys.
func (s *shard) full() bool {
	if len(s.buckets) < shardLen/bucketLoad {
		return s.count >= len(s.buckets)*bucketLoad
	}
	return s.count >= len(s.buckets)*(bucketSize-1)
}

// grow doubles a shard.
func (x *index) grow(entries *pool[entry], s *shard) {
	moving := make([]uint32, 0, shardLen/2)
	for k := range s.buckets {
		b := &s.buckets[k]
		for position, tag := range b.tags {
			if tag != 0 {
				moving = append(moving, b.entries[position]&x.entryMask)
			}
		}
	}
	// Reading the keys in a loop of their own has many cache misses under way at once.
	keys := make([]uint32, 0, shardLen/2)
	for _, i := range moving {
		keys = append(keys, entries.at(i).key)
	}
	*s = shard{buckets: make([]bucket, max(2*len(s.buckets), 1))}
	for k, i := range moving {
		x.add(entries, keys[k], i)
	}
}

// remove takes out entry i, which must be in the index under that key.
func (x *index) remove(key, i uint32) {
	s, home, tag := x.locate(key)
	s.count--
	for position := home; ; position++ {
		b := s.at(position)
		for matches := b.match(tag); matches != 0; matches &= matches - 1 {
			if position := bits.TrailingZeros32(matches); b.entries[position]&x.entryMask == i {
				b.tags[position] = 0
				return
			}
		}
		b.passed.add(tag, -1)
	}
}

// A lookup costs a cache miss for its bucket, and another for its entry. The lookups of several
// hashes don't depend on each other, so the functions here start their loads together, ahead of the
// work. They change no result. Starting one load in each step of the work is slower: the processor
// then waits for each page table walk alone.

// prefetchGroup is how many lookups or removals are prepared at a time.
const prefetchGroup = 16

// lookahead follows a chain's blocks through the entries, to detect when they are scattered.
type lookahead struct {
	last     uint32 // entry of the block before
	jumped   bool   // last was not beside the entry before it
	prepared int    // lookups that are prefetched and still to come
}

// lookAhead notes that a block is in entry b, and prepares the lookups of rest after two jumps in a
// row. One jump alone is where a turn begins, and the blocks after it need no index.
func (m *Map) lookAhead(a *lookahead, b uint32, rest []uint64) {
	jumped := b != a.last+1
	a.prepared--
	if jumped && a.jumped && a.prepared <= 0 {
		m.prefetchLookups(rest)
		a.prepared = prefetchGroup
	}
	a.last = b
	a.jumped = jumped
}

// prefetchLookups prepares the lookups of the first hashes of chain.
func (m *Map) prefetchLookups(chain []uint64) {
	chain = chain[:min(len(chain), prefetchGroup)]
	m.prefetchBuckets(chain)
	for _, hash := range chain {
		if s, home, tag := m.index.locate(uint32(hash)); len(s.buckets) > 0 {
			b := s.at(home)
			if matches := b.match(tag); matches != 0 {
				prefetchTwoLines(unsafe.Pointer(m.entries.at(b.entries[bits.TrailingZeros32(matches)] & m.index.entryMask)))
			}
		}
	}
}

// prefetchBuckets prepares for adding blocks, which reads no other entry.
func (m *Map) prefetchBuckets(chain []uint64) {
	for _, hash := range chain {
		m.index.prefetch(uint32(hash))
	}
}

// prefetchFurther prepares the lookups of an incarnation's further locations of the first hashes.
func (m *Map) prefetchFurther(chain []uint64, inc uint16) {
	for _, hash := range chain[:min(len(chain), prefetchGroup)] {
		m.index.prefetch(furtherKey(hash, inc))
	}
}

// prefetchOldest prepares for removing the n oldest locations of an incarnation.
func (m *Map) prefetchOldest(in *incarnation, n int) {
	for i := in.oldest; i != 0 && n > 0; n-- {
		e := m.entries.at(i)
		m.index.prefetch(e.key)
		if m.ghosts != nil && e.leavesGhost() {
			prefetchTwoLines(unsafe.Pointer(m.ghostOf(e.hash())))
		}
		i = e.newer
	}
}

// prefetch loads a key's home bucket and the next one, which one search in ten goes on to.
func (x *index) prefetch(key uint32) {
	if s, home, _ := x.locate(key); len(s.buckets) > 0 {
		prefetchTwoLines(unsafe.Pointer(s.at(home)))
	}
}

// prefetchGhosts loads the milestones that Recall reads if chain[from:] has no ghosts. A ghost is a
// small record of a block whose last location has gone, by which Recall distinguishes an evicted
// prompt from a new one. Milestones are the positions in a chain at which a block always leaves
// one.
func (m *Map) prefetchGhosts(chain []uint64, from int) {
	for n, gaps := nextMilestone(from, 0), 0; n <= len(chain) && m.ghosts != nil; n = nextMilestone(n, gaps/gapsPerSkip) {
		prefetchTwoLines(unsafe.Pointer(m.ghostOf(chain[n-1])))
		gaps++
	}
}
