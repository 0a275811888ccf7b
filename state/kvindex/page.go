package kvindex

// pagePiece is how many entries are looked at for each hold of a lock.
const pagePiece = 256

// Page appends what the source holds to dst, at most limit keys at a time. The cursor is 0 at the
// start and at the end. A concurrent change may be missed, but the watcher reports it. To send
// pages and changes in their true order, hold one lock around Page and its sending, and around the
// watcher's sending. A key may come twice.
func (s *Source) Page(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	for limit > 0 {
		before := len(dst)
		dst, cursor = s.pagePiece(cursor, min(limit, pagePiece), dst)
		if cursor == 0 {
			return dst, 0
		}
		limit -= len(dst) - before
	}
	return dst, cursor
}

func (s *Source) pagePiece(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return dst, 0
	}
	if s.keyed {
		return s.pageKeyed(cursor, limit, dst)
	}
	place, ok := s.known.seek(cursor)
	for range limit {
		if ok && s.known.hashAt(place) == 0 {
			place, ok = s.known.seek(cursor)
		}
		if !ok {
			return dst, 0
		}
		dst = s.pageOne(s.known.val(place).key(), dst)
		if cursor = s.known.hashAt(place) + 1; cursor == 0 {
			return dst, 0
		}
		place++
	}
	return dst, cursor
}

func (s *Source) pageOne(key uint64, dst []Held) []Held {
	if key == 0 {
		return dst
	}
	shard, hash := s.x.shardOf(key)
	shard.mu.Lock()
	tiers, sample := shard.tiers(hash, s.id)
	shard.mu.Unlock()
	if tiers == 0 {
		return dst
	}
	return append(dst, Held{Key: key, Tiers: tiers, Sample: unpackSample(sample), HitEnd: s.checkpoints.hitEnd(key)})
}

// pageKeyed scans all blocks for those of one source, since a source filled by Put has no table of
// its own.
func (s *Source) pageKeyed(cursor uint64, limit int, dst []Held) ([]Held, uint64) {
	next := s.x.scan(cursor, pagePiece, sweepStep, func(in *shard, hash uint64) bool {
		if tiers, sample := in.tiers(hash, s.id); tiers != 0 {
			key := s.x.keyOf(hash)
			dst = append(dst, Held{Key: key, Tiers: tiers, Sample: unpackSample(sample), HitEnd: s.checkpoints.hitEnd(key)})
			limit--
		}
		return limit > 0
	})
	return dst, next
}

// scan calls f under the shard's lock for up to blocks blocks, in key order from cursor, until f
// returns false. It releases the lock every hold blocks. It returns the next cursor, 0 at the end.
func (x *Index) scan(cursor uint64, blocks, hold int, f func(s *shard, hash uint64) bool) (next uint64) {
	shift := 64 - x.shardBits
	for at := cursor >> shift; at < uint64(len(x.shards)); at++ {
		for cursor>>shift == at {
			last, seen, more := x.shards[at].scan(x.rotateKey(cursor), min(blocks, hold), f)
			if seen == 0 {
				break
			}
			if cursor = x.keyOf(last) + 1; cursor == 0 {
				return 0
			}
			if blocks -= seen; blocks <= 0 || !more {
				return cursor
			}
		}
		cursor = (at + 1) << shift
	}
	return 0
}

// scan calls f for up to blocks blocks, starting at a hash, and returns the last hash visited. more
// is false if f returned false.
func (s *shard) scan(from uint64, blocks int, f func(s *shard, hash uint64) bool) (last uint64, seen int, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	place, ok := s.table.seek(from)
	for ok && seen < blocks {
		last = s.table.hashAt(place)
		seen++
		if !f(s, last) {
			return last, seen, false
		}
		for place++; s.table.hashAt(place) == last; place++ {
		}
		if s.table.hashAt(place) == 0 {
			place, ok = s.table.seek(last + 1)
		}
		if last == 1<<64-1 {
			break
		}
	}
	return last, seen, true
}
