package blockmap

import (
	"math/bits"
	"time"

	"kvca/state"
)

const (
	// pagePiece is how many locations are looked at for each hold of the lock.
	pagePiece = 128
	// A cursor's marks are at least this far apart, so that refreshing one chain rarely invalidates
	// them all.
	markDistance = 256
	marks        = 8
	// maxRestarts is how often paging may lose all its marks before it gives up.
	maxRestarts = 16
)

// Cursor is a position in one backend's locations, for Page. The zero Cursor is before the newest
// one.
//
// Page must not hold the lock for long, so the map changes between its calls. Say a backend has the
// blocks A to F, linked from the newest to the oldest:
//
//	A → B → C → D → E → F
//
// The first call emits A, B and C, and the Cursor marks C. The next call goes on at D. But if a
// request has used C meanwhile, C has moved to the front, and its link leads to A again. The mark
// notices that, since C's deadline has changed. Paging then goes back to an earlier mark, or to the
// front, and skips the locations that expire later than C did. So it emits D, E and F.
type Cursor struct {
	marks    [marks]pageMark // positions passed, in this order
	n        int
	seen     int    // locations looked at
	last     uint32 // deadline of the last of them
	soonest  uint32 // deadline so far
	resuming bool   // passing again what is later than soonest
	restarts int
	inc      uint16
}

// pageMark is a visited location at which paging can resume, as long as it has not changed.
type pageMark struct {
	entry    uint32
	deadline uint32
	hash     uint64
	seen     int
}

// pageLine is one location to emit.
type pageLine struct {
	parent, hash uint64
	idle         time.Duration
}

// Page emits the next locations of s in the given buckets (nil: all) that have been used within the
// horizon, newest first, so that a block comes before those after it. It looks at no more than
// limit locations, and holds the read lock for 128 of them at a time and never while it calls emit.
// done means that there are no more.
//
// A location that is used or removed between two calls may be missed or emitted twice. All others
// are emitted, unless so many change that paging gives up (maxRestarts).
func (m *Map) Page(c *Cursor, s state.BackendNumber, b *Buckets, horizon, now time.Duration, limit int,
	emit func(parent, hash uint64, idle time.Duration),
) (done bool) {
	st := m.backends.get(s)
	if st == nil {
		return true
	}
	t := uint32(ticks(now))
	p := pager{soonest: m.minSharedDeadline(horizon, t), now: t, buckets: b}
	for limit > 0 && !done {
		p.n = 0
		n := min(limit, pagePiece)
		done = m.pagePiece(c, st, &p, n)
		for _, l := range p.lines[:p.n] {
			emit(l.parent, l.hash, l.idle)
		}
		limit -= n
	}
	return done
}

// IdleAt returns for how long the last location that Page has looked at has been idle, whether it
// was emitted or not. Those still to come are about as old, or older. It is 0 for the zero Cursor.
func (m *Map) IdleAt(c *Cursor, now time.Duration) time.Duration {
	if c.seen == 0 {
		return 0
	}
	return m.idleFor(c.last, uint32(ticks(now)))
}

// idleFor returns for how long a location with that deadline has been idle, also if it has expired.
func (m *Map) idleFor(deadline, now uint32) time.Duration {
	return time.Duration(max(int32(now-(deadline-m.ttl)), 0)) << tickBits
}

// pager is the state of a Page.
type pager struct {
	soonest uint32 // the earliest deadline to emit
	now     uint32
	buckets *Buckets
	n       int
	lines   [pagePiece]pageLine
}

func (m *Map) pagePiece(c *Cursor, st *backendState, p *pager, limit int) (done bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if st.inc == 0 || c.inc != 0 && c.inc != st.inc {
		return true // what was begun is void
	}
	c.inc = st.inc
	in := m.incs.at(uint32(st.inc))
	i, ok := m.resume(c, in)
	if !ok {
		return true
	}
	last := uint32(0)
	for ; i != 0 && limit > 0; limit-- {
		e := m.entries.at(i)
		if before(e.deadline, p.soonest) {
			if !in.unsorted {
				return true
			}
		} else if !c.resuming || !before(c.soonest, e.deadline) {
			m.page(p, e)
		}
		last, i = i, e.older
		c.pass(e.deadline)
	}
	if i == 0 {
		return true
	}
	c.remember(last, m.entries.at(last).deadline, m.hash(m.entries.at(last)))
	return false
}

// page adds a line for a location that is to be emitted.
func (m *Map) page(p *pager, e *entry) {
	idle := m.idleFor(e.deadline, p.now)
	if e.count == 0 { // only a block's first location has its hash, and the others name that one
		e = m.entries.at(e.parent)
	}
	if p.buckets != nil && !p.buckets.Has(Bucket(e.hash())) {
		return
	}
	l := &p.lines[p.n]
	p.n++
	l.hash, l.parent, l.idle = e.hash(), 0, idle
	if parent := m.parent(e); parent != 0 {
		l.parent = m.entries.at(parent).hash()
	}
}

func (c *Cursor) pass(deadline uint32) {
	if c.seen == 0 || before(deadline, c.soonest) {
		c.soonest = deadline
		c.resuming = false
	}
	c.last = deadline
	c.seen++
}

// remember marks the last visited location. It replaces the latest mark if that is within
// markDistance of its predecessor.
func (c *Cursor) remember(i, deadline uint32, hash uint64) {
	switch {
	case c.n >= 2 && c.marks[c.n-1].seen-c.marks[c.n-2].seen < markDistance:
		c.n--
	case c.n == marks:
		copy(c.marks[:], c.marks[1:])
		c.n--
	}
	c.marks[c.n] = pageMark{entry: i, deadline: deadline, hash: hash, seen: c.seen}
	c.n++
}

// resume returns the location after the latest valid mark. Without one it restarts at the newest
// location, and paging skips what it has already emitted.
func (m *Map) resume(c *Cursor, in *incarnation) (i uint32, ok bool) {
	if c.seen == 0 {
		return in.newest, true
	}
	for ; c.n > 0; c.n-- {
		k := &c.marks[c.n-1]
		if e := m.entries.at(k.entry); e.inc == c.inc && e.deadline == k.deadline && m.hash(e) == k.hash {
			return e.older, true
		}
		c.resuming = true
	}
	c.restarts++
	return in.newest, c.restarts <= maxRestarts
}

// digestBuckets is how many parts of the map are compared separately. It, Bucket and digestTerm are
// part of the peer protocol.
const (
	digestBuckets = 1 << digestBits
	digestBits    = 12
)

// Digest sums up which backend holds which block, by the block's bucket. Two nodes with equal
// digests hold the same; where some buckets differ, only their blocks need to be sent. Deadlines
// are not in it: no two nodes agree on them.
type Digest [digestBuckets]uint64

// Bucket is the bucket of a block.
func Bucket(hash uint64) int { return int(hash >> (64 - digestBits)) }

// Diff returns the buckets in which d and o differ, and how many they are.
func (d *Digest) Diff(o *Digest) (b Buckets, n int) {
	for i := range d {
		if d[i] != o[i] {
			b.Set(i)
			n++
		}
	}
	return b, n
}

// Buckets is a set of buckets.
type Buckets [digestBuckets / 64]uint64

func (b *Buckets) Set(i int) { b[i/64] |= 1 << (i % 64) }

func (b *Buckets) Has(i int) bool { return b[i/64]>>(i%64)&1 != 0 }

// digestTerm is what a location adds to its bucket: the finalizer of MurmurHash3, so
// that locations that differ in anything differ in half of their bits.
func digestTerm(hash, key uint64) uint64 {
	x := hash ^ bits.RotateLeft64(key*0x9E3779B97F4A7C15, 32)
	x = (x ^ x>>33) * 0xFF51AFD7ED558CCD
	x = (x ^ x>>33) * 0xC4CEB9FE1A85EC53
	return x ^ x>>33
}

// expiryMargin is how long before its expiry a location is left out of pages and digests. Nodes
// agree on deadlines only to about a second, and would otherwise repair locations that are about to
// expire. The margin is smaller if the TTL is below 40 s.
const expiryMargin = 5 * time.Second

// minSharedDeadline returns the earliest deadline that pages and digests include: a location must
// have been used within the horizon, and not be about to expire.
func (m *Map) minSharedDeadline(horizon time.Duration, now uint32) (deadline uint32) {
	idle := uint32(min(ticks(horizon), uint64(m.ttl)))
	return now + max(m.ttl-idle, min(uint32(ticks(expiryMargin)), m.ttl/8))
}

// Digest computes the map's digest, taking the read lock for one chunk of entries at a time. For
// each backend, of returns the backend's cluster-wide key, a horizon, and whether to include the
// backend. Only locations used within the horizon count, so that those which one node is about to
// evict don't show as a difference. Concurrent changes may or may not be included.
func (m *Map) Digest(d *Digest, now time.Duration, of func(state.BackendNumber) (key uint64, horizon time.Duration, ok bool)) {
	*d = Digest{}
	t := uint32(ticks(now))
	backends := make([]digestBackend, m.backends.top.Load())
	for s := range backends {
		if key, horizon, ok := of(state.BackendNumber(s)); ok {
			backends[s] = digestBackend{key: key, soonest: m.minSharedDeadline(horizon, t), ok: true}
		}
	}
	for from := uint32(1); from != 0; {
		from = m.digestPiece(d, from, backends)
	}
}

type digestBackend struct {
	key     uint64
	soonest uint32 // deadline that counts
	ok      bool
}

// digestPiece adds the entries from the given one to the end of its chunk, and
// returns the next one, 0 at the end.
func (m *Map) digestPiece(d *Digest, from uint32, backends []digestBackend) (next uint32) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	end := min(from|chunkMask+1, m.entries.used)
	for i := from; i < end; i++ {
		e := m.entries.at(i)
		if e.inc == 0 {
			continue // free
		}
		in := m.incs.at(uint32(e.inc))
		if in.dead || int(in.number) >= len(backends) {
			continue
		}
		s := &backends[in.number]
		if !s.ok || before(e.deadline, s.soonest) {
			continue
		}
		hash := m.hash(e)
		d[Bucket(hash)] ^= digestTerm(hash, s.key)
	}
	if end == m.entries.used {
		return 0
	}
	return end
}

// hash is the hash of the block that e is a location of.
func (m *Map) hash(e *entry) uint64 {
	if e.count == 0 {
		e = m.entries.at(e.parent)
	}
	return e.hash()
}
