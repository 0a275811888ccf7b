package kvindex

// resizeBatch is how many places one resize step moves: enough for sequential memory access, and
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

// shrinkStep shrinks a table with far too many places by one step, and reports whether it can
// shrink further. It moves entries.
func (t *table[V]) shrinkStep() bool {
	limit := shrinkLoad
	if t.loose {
		limit = looseShrinkLoad
	}
	return t.room > minPlaces && t.n*64 < t.room*limit && t.shrink()
}

// grow spreads out a batch of places; false where there is no memory for it.
func (t *table[V]) grow() bool {
	if t.split == 0 {
		t.small, t.split = t.large, t.large
	}
	if t.small == t.large {
		t.large += max(t.large/cyclePart, minPlaces/2)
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

// shrink draws a batch of places together; false where that is not possible.
func (t *table[V]) shrink() bool {
	if t.split == t.small {
		t.large = t.small
		smaller := max(t.large-t.large/(cyclePart+1), minPlaces)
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
	places := t.large
	if f == high {
		places = t.small
	}
	if !t.makeRoom(places, high*t.large/t.small) {
		return false
	}
	if len(t.moved) > 0 {
		t.vacate(first, end)
	}
	t.split = f
	t.room = int(f + t.large - f*t.large/t.small)
	for i := range t.moved {
		m := &t.moved[i]
		if e := t.at(m.place); e.hash() == 0 {
			e.set(m.hash, m.val)
			t.n++
		} else {
			t.insert(m.place, m.hash, m.val)
		}
	}
	if cap(t.moved) > 16*resizeBatch {
		t.moved = nil
	}
	return true
}

// collect copies the entries that rehome moves, and returns where the first of them
// is and the place after the last.
func (t *table[V]) collect(low, high, from, to uint64) (first, end uint64) {
	t.moved = t.moved[:0]
	for place := from; ; place++ {
		e := t.at(place)
		hash := e.hash()
		if hash == 0 {
			if place >= to {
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
			first = place
		}
		end = place + 1
		t.moved = append(t.moved, moved[V]{hash: hash, val: e.val})
	}
}

// makeRoom assigns the collected entries their places in a table of the given size, and allocates
// those. It also allocates room for the entries that they displace, which start at others.
func (t *table[V]) makeRoom(places, others uint64) bool {
	if len(t.moved) == 0 {
		return true
	}
	next := scale(t.moved[0].hash, places)
	for hash := t.hashAt(next); hash != 0 && hash < t.moved[0].hash; hash = t.hashAt(next) {
		next++
	}
	for i := range t.moved {
		m := &t.moved[i]
		m.place = max(next, scale(m.hash, places))
		if !t.allocChunk(m.place) {
			return false
		}
		next = m.place + 1
	}
	for more := int64(next - others); more > 0; more-- {
		if others = t.nextEmpty(others); !t.allocChunk(others) {
			return false
		}
		others++
	}
	return true
}

// vacate empties the places of what was collected, and moves what comes after back.
func (t *table[V]) vacate(first, end uint64) {
	t.n -= len(t.moved)
	for place := first; place < end; place++ {
		*t.at(place) = entry[V]{}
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

// cover extends the chunk list to that many places, plus the empty chunk at the end.
func (t *table[V]) cover(places uint64) {
	for uint64(len(t.chunks)) < places>>chunkBits+2 {
		t.chunks = append(t.chunks, t.pool.emptyChunk)
	}
}

// release gives back the chunks beyond the last place that have become empty.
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
