package chain

import (
	"hash/maphash"
	"sync"
	"unsafe"
)

const (
	// segmentBlocks is how many blocks one entry of a Cache names.
	segmentBlocks = 16
	// cacheEntries take 2.3 MiB, and cover up to 128 MiB of prompts in blocks of 512 bytes.
	cacheEntries = 1 << 14
)

// Cache remembers the hashes of recent blocks, so that a follow-up pays SipHash only for what is
// new. It finds a segment of blocks by a much faster 64-bit hash, whose seed never leaves the
// process, and keeps no text. A new segment replaces the one in its place. Any number of Hashers
// may share a Cache.
type Cache struct {
	seed    maphash.Seed
	entries [cacheEntries]cacheEntry
}

type cacheEntry struct {
	mu     sync.Mutex
	tag    uint64
	hashes [segmentBlocks]uint64
}

// NewCache makes an empty Cache.
func NewCache() *Cache { return &Cache{seed: maphash.MakeSeed()} }

// tag covers all that the hashes of a segment depend on. previous is the hash of the block before.
func (c *Cache) tag(key Key, previous uint64, segment []byte) uint64 {
	// maphash.Bytes works in dependent pieces of 128 bytes. Comparable takes a string in one pass.
	text := maphash.Comparable(c.seed, unsafe.String(unsafe.SliceData(segment), len(segment)))
	return maphash.Comparable(c.seed, [...]uint64{key.K0, key.K1, previous, text})
}

// appendHashes appends the segment's hashes, if they are cached.
func (c *Cache) appendHashes(hashes []uint64, tag uint64) (_ []uint64, found bool) {
	e := &c.entries[tag%cacheEntries]
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.tag != tag {
		return hashes, false
	}
	return append(hashes, e.hashes[:]...), true
}

func (c *Cache) store(tag uint64, hashes [segmentBlocks]uint64) {
	e := &c.entries[tag%cacheEntries]
	e.mu.Lock()
	defer e.mu.Unlock()
	e.tag, e.hashes = tag, hashes
}
