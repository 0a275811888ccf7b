package engine

import "slices"

// pool is the KV cache: a fixed number of blocks, indexed by the chained hash of their content.
// Blocks are allocated on first use, so a big cache costs memory only once it is filled.
type pool struct {
	size   int
	blocks []block
	byHash HashTable
	spare  int32 // idle blocks without content, newest first; linked by next
	oldest int32 // idle cached blocks in the order in which they will be evicted
	newest int32
	// demoted is the last of the blocks that demote has moved to the front of the eviction order.
	demoted int32
	held    int // blocks with refs > 0
	lru     int // idle cached blocks
	// neighbours are the neighbours of the block that lookup found last, in the order of eviction.
	neighbours [2]int32

	plain   bool               // copies and journal are both nil, so eviction takes a fast path
	copies  map[uint64][]int32 // duplicate blocks by hash, oldest first; nil if duplicates are not cached
	journal *journal           // nil without Watch
}

// none ends a list of blocks.
const none int32 = -1

// block is one unit of cache memory. It is held by refs requests, or idle. An idle block that is
// cached waits in the LRU list, any other in the list of spare ones.
type block struct {
	hash       uint64
	refs       int32
	prev, next int32
	cached     bool
	group      uint8 // the cache group of its layers, 0 for full attention; inGroup mixes it into the hash
}

func newPool(size int) *pool {
	return &pool{size: size, spare: none, oldest: none, newest: none, demoted: none, neighbours: [2]int32{none, none}, plain: true}
}

// free is how many blocks can be taken now, evicting whatever is idle.
func (p *pool) free() int { return p.size - p.held }

// lookup returns the block with that hash. A prompt's blocks are released together, so the next
// block of a chain is usually next to the previous one in the LRU list. Trying those neighbours
// first saves long prompts most hash table reads, which miss the CPU cache.
func (p *pool) lookup(hash uint64) (i int32, ok bool) {
	for _, i = range p.neighbours {
		if ok = i != none && p.blocks[i].hash == hash && p.blocks[i].cached && p.copies == nil; ok {
			break
		}
	}
	if !ok {
		if i, ok = p.byHash.Get(hash); !ok {
			return none, false
		}
	}
	p.neighbours = [2]int32{p.blocks[i].prev, p.blocks[i].next}
	return i, true
}

// leading counts the blocks at the head of the chain that are in the cache.
func (p *pool) leading(chain []uint64) int {
	for i, h := range chain {
		if _, ok := p.lookup(h); !ok {
			return i
		}
	}
	return len(chain)
}

// find appends the cached blocks at the head of the chain, up to limit, and counts those that no
// request holds: pinning them uses up free blocks too.
func (p *pool) find(list []int32, chain []uint64, limit int) (found []int32, idle int) {
	for _, h := range chain[:min(limit, len(chain))] {
		i, ok := p.lookup(h)
		if !ok {
			break
		}
		list = append(list, i)
		if p.blocks[i].refs == 0 {
			idle++
		}
	}
	return list, idle
}

// pin takes a reference on a cached block.
func (p *pool) pin(i int32) {
	b := &p.blocks[i]
	if b.refs == 0 {
		p.unlink(i)
		p.held++
	}
	b.refs++
}

// take allocates an empty block with one reference. It prefers a spare block, then one that was
// never used, and otherwise evicts one. The caller must have checked that free() > 0.
func (p *pool) take() int32 {
	i := p.pick()
	b := &p.blocks[i]
	b.refs, b.cached, b.group = 1, false, 0
	p.held++
	return i
}

// prefetch loads into the CPU cache the hash table cells that are needed to evict len(chain) blocks
// and to insert the chain's hashes.
func (p *pool) prefetch(chain []uint64) {
	oldest := p.oldest
	for _, hash := range chain {
		p.byHash.prefetch(hash)
		if oldest != none {
			p.byHash.prefetch(p.blocks[oldest].hash)
			oldest = p.blocks[oldest].next
		}
	}
}

func (p *pool) pick() int32 {
	if i := p.spare; i != none {
		p.spare = p.blocks[i].next
		return i
	}
	if len(p.blocks) < p.size {
		p.blocks = append(p.blocks, block{})
		return int32(len(p.blocks) - 1)
	}
	i := p.oldest
	p.unlink(i)
	if p.plain {
		p.byHash.Remove(p.blocks[i].hash)
	} else {
		p.evict(i)
	}
	return i
}

// evict removes a block from the hash table. It is the slow path, for a pool with a journal or with
// duplicate blocks.
func (p *pool) evict(i int32) {
	hash := p.blocks[i].hash
	if len(p.copies) == 0 || !p.evictCopy(hash, i) {
		p.byHash.Remove(hash)
	}
	if p.journal != nil {
		group := p.blocks[i].group
		p.journal.removed(inGroup(hash, group), int(group))
	}
}

// evictCopy evicts block i if its hash has duplicates. If the table pointed to i, the oldest
// duplicate replaces it. It returns false, and changes nothing, if there are no duplicates.
func (p *pool) evictCopy(hash uint64, i int32) bool {
	list, ok := p.copies[hash]
	if !ok {
		return false
	}
	if at := slices.Index(list, i); at >= 0 {
		list = slices.Delete(list, at, at+1)
	} else {
		p.byHash.Remove(hash)
		p.byHash.Put(hash, list[0])
		list = slices.Delete(list, 0, 1)
	}
	if p.copies[hash] = list; len(list) == 0 {
		delete(p.copies, hash)
	}
	return true
}

// register caches a held, full block under its hash, and reports whether the block was newly
// cached. The same content may be computed twice. Unless copies are kept, the first block stays
// cached, and the second becomes a spare block when it is released.
func (p *pool) register(i int32, hash uint64) bool {
	b := &p.blocks[i]
	if b.cached {
		return false
	}
	_, taken := p.byHash.Get(hash)
	switch {
	case !taken:
		p.byHash.Put(hash, i)
	case p.copies == nil:
		return false
	default:
		p.copies[hash] = append(p.copies[hash], i)
	}
	b.hash, b.cached = hash, true
	return true
}

// release drops one request's references to its blocks, last block first, so that a chain's tail is
// evicted before its head.
func (p *pool) release(held []int32) {
	for k := len(held) - 1; k >= 0; k-- {
		i := held[k]
		b := &p.blocks[i]
		if b.refs--; b.refs > 0 {
			continue
		}
		p.held--
		if b.cached {
			p.append(i)
		} else {
			b.next, p.spare = p.spare, i
		}
	}
}

// clear drops all cached content. Held blocks stay with their requests but can no longer be hit.
func (p *pool) clear() {
	for i := p.oldest; i != none; {
		b := &p.blocks[i]
		next := b.next
		b.next, p.spare = p.spare, i
		i = next
	}
	p.oldest, p.newest, p.lru = none, none, 0
	p.demoted = none
	for i := range p.blocks {
		p.blocks[i].cached = false
	}
	p.byHash.clear()
	clear(p.copies)
}

func (p *pool) append(i int32) {
	b := &p.blocks[i]
	b.prev, b.next = p.newest, none
	if p.newest == none {
		p.oldest = i
	} else {
		p.blocks[p.newest].next = i
	}
	p.newest = i
	p.lru++
}

// demote moves the idle block with that hash to the front of the eviction order, after any blocks
// that were demoted earlier.
func (p *pool) demote(hash uint64) {
	i, ok := p.byHash.Get(hash)
	if !ok || p.blocks[i].refs > 0 {
		return
	}
	p.unlink(i)
	link := &p.oldest
	if p.demoted != none {
		link = &p.blocks[p.demoted].next
	}
	b := &p.blocks[i]
	b.prev, b.next = p.demoted, *link
	*link = i
	if b.next == none {
		p.newest = i
	} else {
		p.blocks[b.next].prev = i
	}
	p.demoted = i
	p.lru++
}

// drop turns an idle cached block into a spare one.
func (p *pool) drop(i int32) {
	p.unlink(i)
	p.evict(i)
	b := &p.blocks[i]
	b.cached = false
	b.next, p.spare = p.spare, i
}

func (p *pool) unlink(i int32) {
	b := &p.blocks[i]
	if i == p.demoted {
		p.demoted = b.prev
	}
	if b.prev == none {
		p.oldest = b.next
	} else {
		p.blocks[b.prev].next = b.next
	}
	if b.next == none {
		p.newest = b.prev
	} else {
		p.blocks[b.next].prev = b.prev
	}
	p.lru--
}
