package engine

import "math/bits"

// HashTable maps a hash to a block number. It uses open addressing with linear probing, and is at
// most half full. Lookups dominate a long simulation, and Go's built-in map takes more than twice
// as long for them.
type HashTable struct {
	cells   []cell
	count   int
	shift   int   // selects the upper bits of the product in home
	fetched int32 // keeps the compiler from dropping the reads of prefetch
}

// cell holds a block's number plus one, so that a new cell is free.
type cell struct {
	hash  uint64
	block int32
}

const leastCells = 64

// home returns the cell at which probing for a hash starts. The multiplication spreads hashes that
// differ only in their lower bits.
func (t *HashTable) home(hash uint64) int { return int(hash * 0x9e3779b97f4a7c15 >> t.shift) }

// at returns the cell that holds a hash, or the free cell where it would go. There is always a free
// cell.
func (t *HashTable) at(hash uint64) int {
	i := t.home(hash)
	for t.cells[i].block != 0 && t.cells[i].hash != hash {
		i = (i + 1) & (len(t.cells) - 1)
	}
	return i
}

// Len is the number of hashes.
func (t *HashTable) Len() int { return t.count }

// Get returns the block number for a hash, or -1 and false.
func (t *HashTable) Get(hash uint64) (block int32, ok bool) {
	if t.count == 0 {
		return none, false
	}
	block = t.cells[t.at(hash)].block - 1
	return block, block != none
}

// prefetch loads a hash's home cell into the CPU cache. Such reads can overlap, whereas lookups
// wait for memory one after the other.
func (t *HashTable) prefetch(hash uint64) {
	if t.count > 0 {
		t.fetched += t.cells[t.home(hash)].block
	}
}

// Put adds a hash, which must not be in the table yet.
func (t *HashTable) Put(hash uint64, block int32) {
	if 2*(t.count+1) > len(t.cells) {
		t.grow()
	}
	t.cells[t.at(hash)] = cell{hash, block + 1}
	t.count++
}

func (t *HashTable) grow() {
	old := t.cells
	t.cells = make([]cell, max(2*len(old), leastCells))
	t.shift = 64 - bits.TrailingZeros(uint(len(t.cells)))
	for _, c := range old {
		if c.block != 0 {
			t.cells[t.at(c.hash)] = c
		}
	}
}

// Remove deletes a hash, which must be in the table. It closes the gap by shifting later entries of
// the probe sequence back.
func (t *HashTable) Remove(hash uint64) {
	last := len(t.cells) - 1
	gap := t.at(hash)
	for i := (gap + 1) & last; t.cells[i].block != 0; i = (i + 1) & last {
		if (i-t.home(t.cells[i].hash))&last >= (i-gap)&last {
			t.cells[gap] = t.cells[i]
			gap = i
		}
	}
	t.cells[gap] = cell{}
	t.count--
}

func (t *HashTable) clear() {
	clear(t.cells)
	t.count = 0
}
