package kvindex

// spot is where in a table the search for a hash begins.
type spot[V any] struct {
	chunk *chunk[V]
	place uint64
}

func (t *table[V]) spot(hash uint64) spot[V] {
	home := t.home(hash)
	return spot[V]{t.chunks[home>>chunkBits], home}
}

// touch loads the cache lines that searches from these spots will probably need. The processor
// overlaps the misses only in a short loop without branches, so callers first compute all spots,
// then call this, then search. They must store the meaningless result, or the compiler removes the
// loads.
func touch[V any](spots []spot[V]) (sum uint64) {
	for i := range spots {
		c, first := spots[i].chunk, spots[i].place&chunkMask
		last := min(first+near-1, chunkMask)
		sum += c.at(first).hash() + c.at((first+last)/2).hash() + c.at(last).hash()
	}
	return sum
}

// prefetcher holds what is computed for the next few blocks of an event before they are stored.
// Source.feed guards it.
type prefetcher struct {
	known   [batch]spot[knownBlock]
	keys    [batch]uint64 // of those blocks that have one, in order
	next    [batch]step
	touched uint64
}

// step is a block's precomputed key (0 if none) and the parent key that it was computed from.
type step struct{ last, key uint64 }

// prefetch loads the memory for up to one batch of an event's blocks, which would otherwise take
// five cache misses each. It also precomputes their keys.
func (s *Source) prefetch(hashes []uint64, r *run, from int) {
	a := &s.prefetcher
	if a.next[0] = (step{}); len(hashes) == 1 {
		return // a single block has no misses to overlap
	}
	for i, hash := range hashes {
		a.known[i] = s.known.spot(s.x.mix(hash))
	}
	a.touched += touch(a.known[:len(hashes)])
	keys, chain := a.keys[:0], s.keyer.last
	for i, hash := range hashes {
		a.next[i] = step{}
		place, ok := s.known.findFrom(a.known[i].place, s.x.mix(hash))
		switch {
		case ok:
			s.keyer.last = s.known.val(place).key()
		case r == nil || r.kind != chained && r.kind != byEngineHash:
			continue
		default:
			last := s.keyer.last
			a.next[i] = step{last, s.keyOf(r, from+i)}
			s.keyer.last = a.next[i].key
		}
		if s.keyer.last != 0 {
			keys = append(keys, s.keyer.last)
		}
	}
	s.keyer.last = chain
	a.touched += s.x.prefetchBlocks(keys)
}

// prefetchKeys is prefetch for keys from a peer.
func (s *Source) prefetchKeys(h []Held) {
	a := &s.prefetcher
	for i := range h {
		a.keys[i] = nonZero(h[i].Key)
	}
	a.touched += s.x.prefetchBlocks(a.keys[:len(h)])
}

// prefetchBlocks loads the table entries of up to one batch of keys.
func (x *Index) prefetchBlocks(keys []uint64) uint64 {
	var spots [batch]spot[uint64]
	locked := x.shardsOf(keys)
	x.lock(&locked)
	defer x.unlock(&locked)
	return touch(x.spots(keys, &spots))
}

// spots is where the searches for some keys begin. The locks of their shards are held.
func (x *Index) spots(keys []uint64, spots *[batch]spot[uint64]) []spot[uint64] {
	for i, key := range keys {
		spots[i] = x.shards[key>>(64-x.shardBits)].table.spot(x.rotateKey(key))
	}
	return spots[:len(keys)]
}
