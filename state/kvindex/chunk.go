package kvindex

import (
	"sync"
	"sync/atomic"
	"unsafe"
)

// Chunks are small, so that a table's partly filled ones waste little. They are allocated in pairs,
// since a pair of either kind exactly fills one of Go's size classes.
const (
	chunkBits = 8
	chunkLen  = 1 << chunkBits
	chunkMask = chunkLen - 1
)

// chunk is a piece of a table. It has no pointers, so the garbage collector does
// not look into it.
type chunk[V any] [chunkLen]entry[V]

// entry is a hash (0 if empty) and its value, side by side so that a lookup takes one cache miss.
// The hash is split in halves so that no V needs padding.
type entry[V any] struct {
	low, high uint32
	val       V
}

func (e *entry[V]) hash() uint64 { return uint64(e.low) | uint64(e.high)<<32 }

func (e *entry[V]) set(hash uint64, val V) {
	e.low, e.high, e.val = uint32(hash), uint32(hash>>32), val
}

// at returns entry i. Plain indexing would add a nil check that loads the chunk's first cache line,
// costing a lookup another miss.
func (c *chunk[V]) at(i uint64) *entry[V] {
	return (*entry[V])(unsafe.Add(unsafe.Pointer(c), uintptr(i&chunkMask)*unsafe.Sizeof(c[0])))
}

// budget counts the bytes of all chunks against the bound.
type budget struct {
	used  atomic.Int64
	limit int64
}

func (b *budget) take(bytes int64) bool {
	if b.used.Add(bytes) <= b.limit {
		return true
	}
	b.used.Add(-bytes)
	return false
}

func (b *budget) give(bytes int64) { b.used.Add(-bytes) }

// maxSpare is how many empty chunks a pool keeps for reuse.
const maxSpare = 8

// pool hands out the chunks of one kind of table.
type pool[V any] struct {
	budget     *budget
	emptyChunk *chunk[V] // shared by all empty chunks; read-only

	mu     sync.Mutex
	spare  []*chunk[V]
	spares atomic.Int32 // len(spare)
}

func newPool[V any](b *budget) *pool[V] {
	return &pool[V]{budget: b, emptyChunk: new(chunk[V])}
}

func (p *pool[V]) size() int64 { return int64(unsafe.Sizeof(chunk[V]{})) }

// prepare allocates spare chunks, so that take rarely has to. Call it before taking a lock that
// lookups need.
func (p *pool[V]) prepare() {
	for p.spares.Load() < maxSpare/2 && p.budget.take(2*p.size()) {
		pair := new([2]chunk[V])
		p.give(&pair[0])
		p.give(&pair[1])
	}
}

// take returns an empty chunk, nil at the bound.
func (p *pool[V]) take() *chunk[V] {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.spare); n > 0 {
		c := p.spare[n-1]
		p.spare = p.spare[:n-1]
		p.spares.Store(int32(n - 1))
		return c
	}
	if !p.budget.take(2 * p.size()) {
		return nil
	}
	pair := new([2]chunk[V])
	p.spare = append(p.spare, &pair[1])
	p.spares.Store(1)
	return &pair[0]
}

// give takes an empty chunk back.
func (p *pool[V]) give(c *chunk[V]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.spare) == maxSpare {
		p.budget.give(p.size())
		return
	}
	p.spare = append(p.spare, c)
	p.spares.Store(int32(len(p.spare)))
}

// discard takes back n chunks that are not empty.
func (p *pool[V]) discard(n int) { p.budget.give(int64(n) * p.size()) }
