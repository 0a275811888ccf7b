package blockmap

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
)

// Map says which backend is believed to hold which block. It is safe for
// concurrent use; readers don't block each other.
type Map struct {
	ttl      uint32 // ticks
	maxBytes int64
	backends backendTable
	piece    int // maxPiece, less in a map that small and in tests
	steps    int // maxSteps, less in tests

	tentative tentative // has a lock of its own

	mu      sync.RWMutex // guards all below
	entries pool[entry]
	index   index
	free    uint32 // first free entry, linked by newer
	incs    pool[incarnation]
	expiry  expiryHeap
	clock   uint64 // latest time seen, in ticks

	turnover turnover
	// fullUntil is the tick until which the last evicted location counts as recent.
	fullUntil uint64

	ghosts     []ghost // nil until the first one
	ghostCount int

	freeInc, firstDead, lastDead uint16

	blocks, locations                       int
	expired, evicted, mirrorEvicted, voided uint64
}

// maxPiece is how many locations are written for each hold of the lock, so that
// a reader never waits for a whole long chain.
const maxPiece = 64

// A location's share of the memory: an entry, and its part of a bucket of 64 bytes.
const bytesPerLocation = 36 + 64/bucketLoad

// New makes an empty map. Memory is taken as it is needed.
func New(c Config) (*Map, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	share := c.MaxBytes / 8
	shards := (c.MaxBytes - share) / (bytesPerLocation * shardLen)
	return newMap(c, uint32(shards*shardLen), share), nil
}

// newMap makes a map of at most entries locations, where the reserved 0 counts, and tentativeBytes
// of tentative ones.
func newMap(c Config, entries uint32, tentativeBytes int64) *Map {
	return &Map{
		piece:     min(maxPiece, int(entries)-1),
		steps:     maxSteps,
		ttl:       ttlTicks(c.TTL),
		maxBytes:  c.MaxBytes,
		entries:   newPool[entry](entries),
		index:     newIndex(entries),
		incs:      newPool[incarnation](maxIncarnations),
		expiry:    newExpiryHeap(),
		tentative: tentative{segments: make(map[edge]*segment), maxBytes: tentativeBytes},

		ghostCount: ghostCount(c.MaxBytes),
	}
}

// TTL is how long a location is kept without use.
func (m *Map) TTL() time.Duration { return time.Duration(m.ttl) << tickBits }

// capacity is how many locations the map can have.
func (m *Map) capacity() int { return int(m.entries.limit) - 1 }

// Limits of a Config. The upper one of MaxBytes keeps entry numbers in 32 bits; the upper one of
// TTL keeps the comparison of 32-bit deadlines unambiguous for 19 days after a location has
// expired, even if RemoveExpired is not called.
const (
	MinBytes = 1 << 20
	MaxBytes = 128 << 30
	MinTTL   = 10 * time.Millisecond
	MaxTTL   = 7 * 24 * time.Hour
)

// Config bounds a Map.
type Config struct {
	// MaxBytes bounds the memory of blocks, locations and tentative locations. Seven eighths are
	// for locations (44 bytes each), one eighth is for tentative ones (16 bytes). If it is too
	// small, conversations are forgotten before their next turn; a large value costs only memory.
	// There is a fixed overhead on top: 40 bytes a backend and 160 bytes a generation that has
	// locations, void ones included; 13 MiB where every number is in use. Ghosts take up to a 24th
	// more, and at most 4 MiB.
	MaxBytes int64
	// TTL is how long a location is used without being refreshed. If it is too short, slow
	// conversations lose their cache. If it is too long, requests are routed to evicted blocks,
	// unless the backend has a mirror (see SetMirror).
	TTL time.Duration
}

// Validate returns all faults of c, each naming the key and what would be right.
func (c Config) Validate() error {
	var faults state.Faults
	faults.Want(c.MaxBytes >= MinBytes && c.MaxBytes <= MaxBytes,
		"block map: MaxBytes is %d, want %d to %d", c.MaxBytes, int64(MinBytes), int64(MaxBytes))
	faults.Want(c.TTL >= MinTTL && c.TTL <= MaxTTL, "block map: TTL is %v, want %v to %v", c.TTL, MinTTL, MaxTTL)
	return errors.Join(faults...)
}

// Stats has the map's size and its removal counters.
type Stats struct {
	Blocks, Locations int
	Tentative         int   // pairs of a block and a backend
	Bytes             int64 // of all of these, never above MaxBytes
	MaxBytes          int64
	Full              bool   // locations take all but a 64th of their share of MaxBytes, and new ones evict recent ones (see RecentIdle)
	Expired           uint64 // locations removed after their deadline, or for any other reason after RecentIdle, unless by a mirror
	Evicted           uint64 // recent locations removed since the map was full
	MirrorEvicted     uint64 // locations removed since their backend's mirror was full
	Voided            uint64 // locations of older generations removed
	ExpectDropped     uint64 // chains that Expect did not record
}

// Stats reports the current sizes and the counts since New. Bytes counts what is in use; freed
// memory is kept for reuse.
func (m *Map) Stats() Stats {
	m.mu.RLock()
	s := Stats{
		Blocks: m.blocks, Locations: m.locations,
		Bytes: int64(m.locations) * bytesPerLocation, MaxBytes: m.maxBytes,
		Full:    m.clock < m.fullUntil && m.capacity()-m.locations <= m.capacity()/64,
		Expired: m.expired, Evicted: m.evicted, MirrorEvicted: m.mirrorEvicted, Voided: m.voided,
		ExpectDropped: m.tentative.dropped.Load(),
	}
	m.mu.RUnlock()
	t := &m.tentative
	t.mu.RLock()
	defer t.mu.RUnlock()
	s.Tentative = int(t.pairs.Load())
	s.Bytes += t.bytes
	return s
}

// A deadline is kept in ticks of 2^20 ns (1.05 ms), modulo 2^32. Two of them
// compare right while they are less than 2^31 ticks (26 days) apart.
const tickBits = 20

func ticks(d time.Duration) uint64 { return uint64(max(d, 0)) >> tickBits }

// ttlTicks rounds down: a location is never used after its TTL, and ends
// up to two ticks early.
func ttlTicks(ttl time.Duration) uint32 { return uint32(ticks(ttl)) }

// before reports whether deadline a comes before deadline b.
func before(a, b uint32) bool { return int32(a-b) < 0 }

func expired(deadline, now uint32) bool { return !before(now, deadline) }

// backendState is what the map knows of one backend. The atomics are read without a
// lock; inc and added belong to Map.mu.
type backendState struct {
	generation atomic.Uint64
	// age holds the deadline of the backend's oldest location, and above it how full its mirror is,
	// of fullMirror. It is 0 without a bound.
	age atomic.Uint64
	// lostUntil is the tick before which uses are forgotten, or 0: see ForgetUnusedSince.
	lostUntil atomic.Int64
	mirror    atomic.Uint32
	inc       uint16
	// added counts the locations that the backend has got, over all generations.
	added uint64
}

const (
	pageLen = 256
	// fillShift is where backendState.age has the fill, and fullMirror is the fill of a mirror
	// without room.
	fillShift  = 32
	fullMirror = 256
)

// backendTable is a table that grows by pages and never moves, so that readers need no lock.
type backendTable struct {
	pages [1 << 16 / pageLen]atomic.Pointer[[pageLen]backendState]
	top   atomic.Uint32 // highest backend number ever used, plus one
}

// get may return nil for a backend that was never used.
func (t *backendTable) get(s state.BackendNumber) *backendState {
	page := t.pages[s/pageLen].Load()
	if page == nil {
		return nil
	}
	return &page[s%pageLen]
}

func (t *backendTable) make(s state.BackendNumber) *backendState {
	for top := t.top.Load(); uint32(s) >= top; top = t.top.Load() {
		t.top.CompareAndSwap(top, uint32(s)+1)
	}
	page := &t.pages[s/pageLen]
	if page.Load() == nil {
		page.CompareAndSwap(nil, new([pageLen]backendState))
	}
	return &page.Load()[s%pageLen]
}

func (t *backendTable) generation(s state.BackendNumber) uint64 {
	if st := t.get(s); st != nil {
		return st.generation.Load()
	}
	return 0
}

// Void begins a new generation of s: all its locations and tentative ones are
// void at once, whatever their number. RemoveExpired and Learn take their memory back
// piece by piece. The mirror's bound stays; a new backend with the same number
// needs its own.
func (m *Map) Void(s state.BackendNumber) {
	st := m.backends.make(s)
	m.mu.Lock()
	defer m.mu.Unlock()
	st.generation.Add(1)
	if st.inc == 0 || m.incs.at(uint32(st.inc)).count == 0 {
		return
	}
	m.queueForReclaim(st.inc)
	st.inc = 0
	st.age.Store(0)
}

// Generation counts the Voids of s.
func (m *Map) Generation(s state.BackendNumber) uint64 { return m.backends.generation(s) }

// SetMirror bounds the locations of s to its cache's size in blocks; 0 takes
// the bound away. Shrinking evicts the least recently used locations, a piece
// for each hold of the lock.
func (m *Map) SetMirror(s state.BackendNumber, blocks int) {
	st := m.backends.make(s)
	st.mirror.Store(uint32(min(max(blocks, 0), 1<<32-1)))
	for m.shrink(st) {
	}
}

// shrink evicts one piece of the locations beyond the mirror, and reports whether more remain.
func (m *Map) shrink(st *backendState) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if st.inc == 0 {
		return false
	}
	in := m.incs.at(uint32(st.inc))
	more := m.trimToMirror(st, in, m.piece)
	m.publishAge(in)
	return more
}

// trimToMirror evicts at most limit locations that a live incarnation has beyond its
// mirror, and reports whether there are more.
func (m *Map) trimToMirror(st *backendState, in *incarnation, limit int) bool {
	mirror := st.mirror.Load()
	if mirror == 0 {
		return false
	}
	m.prefetchOldest(in, min(int(in.count)-int(mirror), limit))
	for ; in.count > mirror && limit > 0; limit-- {
		m.retire(in.oldest)
		m.mirrorEvicted++
		m.countEviction()
	}
	return in.count > mirror
}

// publishAge updates the value that Age reads, after a live incarnation's oldest location or its
// number of locations has changed.
func (m *Map) publishAge(in *incarnation) {
	st := m.backends.get(in.number)
	word := uint64(0)
	if mirror := st.mirror.Load(); mirror > 0 && in.count > 0 {
		fill := uint64(fullMirror)
		if in.count < mirror {
			fill = fullMirror * uint64(in.count) / uint64(mirror)
		}
		word = fill<<fillShift | uint64(m.entries.at(in.oldest).deadline)
	}
	if st.age.Load() != word {
		st.age.Store(word)
	}
}

// Age returns how long the block that s would evict next has been idle. full is false while the
// mirror of s has room, or no bound: its age is then infinite. It takes no lock.
func (m *Map) Age(s state.BackendNumber, now time.Duration) (age time.Duration, full bool) {
	if share, age := m.Fill(s, now); share == 1 {
		return age, true
	}
	return 0, false
}

// Fill returns what share of the mirror of s is in use, from 0 to 1, and how long its oldest block
// has been idle. Both are 0 for a mirror without a bound. It takes no lock.
func (m *Map) Fill(s state.BackendNumber, now time.Duration) (share float64, age time.Duration) {
	st := m.backends.get(s)
	if st == nil {
		return 0, 0
	}
	word := st.age.Load()
	if word == 0 {
		return 0, 0
	}
	learned := uint32(word) - m.ttl
	idle := int32(uint32(ticks(now)) - learned)
	return float64(word>>fillShift) / fullMirror, time.Duration(max(idle, 0)) << tickBits
}

// Held is the number of locations of s, expired ones that RemoveExpired has not
// removed included.
func (m *Map) Held(s state.BackendNumber) int {
	st := m.backends.get(s)
	if st == nil {
		return 0
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	return int(m.incs.at(uint32(st.inc)).count)
}

// incarnation holds a backend's locations between two calls of Void. Voiding a backend marks its
// incarnation dead, whatever the number of its locations, and queues it; the backend's next
// location begins another. A number is used again when the last location of its dead incarnation
// has been reclaimed.
type incarnation struct {
	oldest, newest uint32 // its locations, least recently used first
	count          uint32
	key            uint32 // in expiryHeap
	at             uint32 // position in expiryHeap, 0 if it isn't there
	number         state.BackendNumber
	next           uint16 // next dead or free incarnation
	dead           bool
	unsorted       bool // see lru.go
	deadlines      histogram
}

const maxIncarnations = 1 << 16 // the reserved 0 included

// currentIncarnation returns a backend's incarnation, creating it if needed. It returns 0 if all
// 65,535 are in use and reclaiming one piece has freed none.
func (m *Map) currentIncarnation(s state.BackendNumber, st *backendState) uint16 {
	if st.inc != 0 {
		return st.inc
	}
	if m.freeInc == 0 && m.incs.full() {
		m.reclaim(m.piece)
	}
	id := m.freeInc
	switch {
	case id != 0:
		m.freeInc = m.incs.at(uint32(id)).next
	case m.incs.full():
		return 0
	default:
		id = uint16(m.incs.fresh())
	}
	*m.incs.at(uint32(id)) = incarnation{number: s}
	st.inc = id
	return id
}

// queueForReclaim queues an incarnation with locations for reclaiming.
func (m *Map) queueForReclaim(id uint16) {
	in := m.incs.at(uint32(id))
	in.dead = true
	if m.lastDead != 0 {
		m.incs.at(uint32(m.lastDead)).next = id
	} else {
		m.firstDead = id
	}
	m.lastDead = id
}

// reclaim removes up to n void locations, oldest void first.
func (m *Map) reclaim(n int) (reclaimed int) {
	for reclaimed < n && m.firstDead != 0 {
		in := m.incs.at(uint32(m.firstDead))
		if reclaimed%prefetchGroup == 0 && n > 1 {
			m.prefetchOldest(in, prefetchGroup)
		}
		m.retire(in.oldest)
		reclaimed++
	}
	m.voided += uint64(reclaimed)
	return reclaimed
}

// afterRemoval updates the heap, the age and the reclaim queue after a location was removed.
func (m *Map) afterRemoval(id uint16) {
	in := m.incs.at(uint32(id))
	if in.count == 0 {
		m.expiry.remove(&m.incs, id)
		in.unsorted = false
	}
	if !in.dead {
		m.publishAge(in)
		return
	}
	if in.count > 0 {
		return
	}
	// Only the first of the queue is ever reclaimed.
	m.firstDead = in.next
	if m.firstDead == 0 {
		m.lastDead = 0
	}
	*in = incarnation{next: m.freeInc}
	m.freeInc = id
}
