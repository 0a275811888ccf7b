// Package memo remembers what was computed from a text, so that the next turn of a conversation
// computes only its new part.
//
// A hit is faster than a miss, and a client can time that. So a key also has the request's cache
// salt: a client finds only what was sent with its own salt, as in the engines' caches.
package memo

import (
	"hash/maphash"
	"sync"
)

// Key identifies a text and a salt. It is a hash of 128 bits with secret seeds, so a cache neither
// keeps texts nor compares them.
type Key [2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// KeyOf returns the key of a text.
func KeyOf(text string) Key {
	return Key{maphash.String(seeds[0], text), maphash.String(seeds[1], text)}
}

// KeyOfBytes returns the key of a text.
func KeyOfBytes(text []byte) Key {
	return Key{maphash.Bytes(seeds[0], text), maphash.Bytes(seeds[1], text)}
}

// Within returns the key of k's text within a scope, such as the key of a salt.
func (k Key) Within(scope Key) Key {
	both := [2]Key{scope, k}
	return Key{maphash.Comparable(seeds[0], both), maphash.Comparable(seeds[1], both)}
}

// Cache holds values that never change, within a bound in bytes. Any number of goroutines may use
// it.
//
// There are two generations. A hit in the old one is copied to the young one. When the young one
// reaches half of the bound, it replaces the old one.
type Cache[V any] struct {
	mu         sync.Mutex
	young, old map[Key]entry[V]
	youngBytes int
	maxBytes   int // for both generations
}

type entry[V any] struct {
	value V
	bytes int
}

// entryBytes is what an entry takes besides its value, in a map that has just grown.
const entryBytes = 128

// New returns an empty cache.
func New[V any](maxBytes int) *Cache[V] {
	return &Cache[V]{young: map[Key]entry[V]{}, maxBytes: maxBytes}
}

// Get returns the value of a key. The caller must not change it.
func (c *Cache[V]) Get(key Key) (value V, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.young[key]
	if ok {
		return e.value, true
	}
	if e, ok = c.old[key]; ok {
		c.put(key, e)
	}
	return e.value, ok
}

// Add remembers a value that takes the given bytes, unless that is more than a generation holds.
func (c *Cache[V]) Add(key Key, value V, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.young[key]; !known && bytes+entryBytes <= c.maxBytes/2 {
		c.put(key, entry[V]{value, bytes + entryBytes})
	}
}

func (c *Cache[V]) put(key Key, e entry[V]) {
	if c.youngBytes+e.bytes > c.maxBytes/2 {
		c.old = c.young
		c.young = map[Key]entry[V]{}
		c.youngBytes = 0
	}
	c.youngBytes += e.bytes
	c.young[key] = e
}
