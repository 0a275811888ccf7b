package blockmap

import (
	"slices"
	"time"

	"kvca/state"
)

// walkPiece is how many blocks a walk looks up for each hold of the read lock.
const walkPiece = 1024

// Walk is the result of looking up one chain, and the lookup's scratch memory. One goroutine reuses
// it; its slices are valid until the next use. The zero Walk is ready.
type Walk struct {
	// Divergence is the index of the first block of the chain that has no
	// unexpired location; the chain's length if all have.
	Divergence int
	// Replicas are the unexpired locations of the block before the divergence
	// point, in no order.
	Replicas []state.BackendNumber
	// Fan[i] is the largest fan-out at or after block i among the known blocks of the chain, at
	// least 1. Requests in flight that diverge from the chain after a block count as its children
	// too.
	Fan []uint32
	// Idle is how long the deepest known block has been unused, at the first of its locations.
	Idle time.Duration

	holders  []state.BackendNumber
	backends []depth
	epoch    uint32 // a depth of another epoch is of another walk
	path     []step

	tentative tentativeMatches
}

// depth is how many leading blocks one backend holds.
type depth struct {
	epoch, matched, expected uint32
}

// step is a known block of the chain.
type step struct {
	entry            uint32 // the block's first entry
	count            uint32 // its locations
	fan              uint16
	incompletePrefix bool // a holder of the next block may lack this one, so ascend must visit it
}

// Matched is how many leading blocks of the chain s holds.
func (w *Walk) Matched(s state.BackendNumber) int {
	if int(s) < len(w.backends) && w.backends[s].epoch == w.epoch {
		return int(w.backends[s].matched)
	}
	return 0
}

// Expected is how many leading blocks of the chain s holds or will hold once it has answered its
// requests in flight.
func (w *Walk) Expected(s state.BackendNumber) int {
	if int(s) < len(w.backends) && w.backends[s].epoch == w.epoch {
		return int(w.backends[s].expected)
	}
	return 0
}

// Holders are the backends with Expected above 0, each once, in no order.
func (w *Walk) Holders() []state.BackendNumber { return w.holders }

func (w *Walk) reset() {
	w.Divergence, w.Idle = 0, 0
	w.Replicas, w.holders, w.path = w.Replicas[:0], w.holders[:0], w.path[:0]
	w.epoch++
	if w.epoch == 0 {
		clear(w.backends)
		w.epoch = 1
	}
}

// fit makes room for every backend there is.
func (w *Walk) fit(top uint32) {
	if n := int(top) - len(w.backends); n > 0 {
		w.backends = append(w.backends, make([]depth, n)...)
	}
}

// addHolder notes that s holds the first n blocks; the deepest is noted first.
func (w *Walk) addHolder(s state.BackendNumber, n int) {
	if d := &w.backends[s]; d.epoch != w.epoch {
		*d = depth{epoch: w.epoch, matched: uint32(n), expected: uint32(n)}
		w.holders = append(w.holders, s)
	}
}

// fanOut fills Fan for a chain of n blocks.
func (w *Walk) fanOut(n int) {
	if cap(w.Fan) < n {
		w.Fan = make([]uint32, n+n/4)
	}
	w.Fan = w.Fan[:n]
	largest := uint32(1)
	for i := n - 1; i >= 0; i-- {
		if i < w.Divergence {
			largest = max(largest, uint32(w.path[i].fan))
		}
		w.Fan[i] = largest
	}
}

// Walk finds out what is known of chain at time now. It takes read locks only.
func (m *Map) Walk(chain []uint64, now time.Duration, w *Walk) {
	t := uint32(ticks(now))
	w.reset()
	// Tentative locations come first: a chain that is learned meanwhile is then in one of the two.
	m.tentative.match(chain, &w.tentative, &m.backends)
	m.mu.RLock()
	for rest := chain; len(rest) > 0; {
		n := min(len(rest), walkPiece)
		if !m.descend(rest[:n], t, w) {
			break
		}
		if rest = rest[n:]; len(rest) > 0 {
			m.mu.RUnlock()
			m.mu.RLock()
		}
	}
	w.fit(m.backends.top.Load()) // in the last hold of the lock: there may be new ones
	m.ascend(chain, t, w)
	if w.Divergence > 0 {
		w.Idle = time.Duration(m.idle(m.entries.at(w.path[w.Divergence-1].entry).deadline, t)) << tickBits
	}
	m.mu.RUnlock()
	w.fanOut(len(chain))
	w.addTentativeHolders()
	w.addTentativeFanOut()
}

// descend appends the known blocks to the path, and returns false at the first unknown one.
func (m *Map) descend(chain []uint64, now uint32, w *Walk) bool {
	var ahead lookahead
	for i, hash := range chain {
		b := m.lookupNext(ahead.last, hash)
		if b == 0 {
			return false
		}
		m.lookAhead(&ahead, b, chain[i+1:])
		e := m.entries.at(b)
		if !m.hasLiveLocation(e, now) {
			return false
		}
		if last := len(w.path) - 1; last >= 0 && m.parent(e) != w.path[last].entry {
			// It outlived its parent, which then came back without it.
			w.path[last].incompletePrefix = true
		}
		w.path = append(w.path, step{entry: b, count: uint32(e.count), fan: e.fan, incompletePrefix: e.version&incompletePrefix != 0})
	}
	return true
}

// hasLiveLocation reports whether block e has a location that is neither void nor
// expired; nearly always the first one is.
func (m *Map) hasLiveLocation(e *entry, now uint32) bool {
	for {
		if !expired(e.deadline, now) && !m.incs.at(uint32(e.inc)).dead {
			return true
		}
		if e.more == 0 {
			return false
		}
		e = m.entries.at(e.more)
	}
}

// ascend finds the holders, from the deepest known block to the root. What a
// backend holds is closed under prefixes, so a block's holders are among those
// of the block before, and where both have the same number they are the same
// backends: the block before need not be visited. It has to be where an expired
// location has been seen, since the one before may have been refreshed later,
// and where Forget has left a gap.
func (m *Map) ascend(chain []uint64, now uint32, w *Walk) {
	w.Divergence = len(w.path)
	again := true
	for i := len(w.path) - 1; i >= 0; i-- {
		if at := &w.path[i]; !again && !at.incompletePrefix && at.count == w.path[i+1].count {
			continue
		}
		again = m.visit(chain[i], i, now, w)
		switch {
		case len(w.holders) == 0:
			// The block was removed while the lock was released between two pieces.
			w.Divergence, again = i, true
		case len(w.Replicas) == 0:
			w.Replicas = append(w.Replicas, w.holders...)
		}
	}
}

// visit notes the holders of block i and reports whether one of them has expired.
func (m *Map) visit(hash uint64, i int, now uint32, w *Walk) (again bool) {
	e := m.entries.at(w.path[i].entry)
	if !e.carries(hash) {
		return true
	}
	for {
		in := m.incs.at(uint32(e.inc))
		switch {
		case in.dead:
		case expired(e.deadline, now):
			again = true
		default:
			w.addHolder(in.number, i+1)
		}
		if e.more == 0 {
			return again
		}
		e = m.entries.at(e.more)
	}
}

// Expect counts chain as tentatively held by s, until Unexpect is called with the same arguments.
// If the whole chain does not fit into the tentative table, it records nothing and returns false:
// Unexpect must then not be called. Tentative locations count in Walk.Expected and, as
// continuations, in Walk.Fan, and nowhere else.
func (m *Map) Expect(s state.BackendNumber, chain []uint64) bool {
	return m.expect(&m.tentative.chains, s, chain)
}

// Unexpect undoes one Expect that returned true. It must be called even if the backend was voided
// in between.
func (m *Map) Unexpect(s state.BackendNumber, chain []uint64) {
	m.unexpect(&m.tentative.chains, s, chain)
}

// ExpectSuffix is Expect for a chain of which only the end is known. A walk that reaches the first
// block of suffix expects s to hold all blocks before that one too.
func (m *Map) ExpectSuffix(s state.BackendNumber, suffix []uint64) bool {
	return m.expect(&m.tentative.suffixes, s, suffix)
}

// UnexpectSuffix undoes one ExpectSuffix that returned true.
func (m *Map) UnexpectSuffix(s state.BackendNumber, suffix []uint64) {
	m.unexpect(&m.tentative.suffixes, s, suffix)
}

func (m *Map) expect(root *segment, s state.BackendNumber, path []uint64) bool {
	st := m.backends.make(s)
	t := &m.tentative
	t.mu.Lock()
	defer t.mu.Unlock()
	generation := uint32(st.generation.Load())
	done := t.add(root, path, s, generation)
	if done < len(path) {
		t.remove(root, path[:done], s, generation)
		t.dropped.Add(1)
	}
	return done == len(path)
}

func (m *Map) unexpect(root *segment, s state.BackendNumber, path []uint64) {
	t := &m.tentative
	t.mu.Lock()
	defer t.mu.Unlock()
	t.remove(root, path, s, uint32(m.backends.generation(s)))
}

// tentativeMatches is what the tentative table has of one chain.
type tentativeMatches struct {
	holders  []backendMatch
	branches []branch
}

// backendMatch says that a backend is going to hold a number of leading blocks.
type backendMatch struct {
	number state.BackendNumber
	blocks uint32
}

// branch counts the requests in flight that end or leave the chain after a number of blocks.
type branch struct {
	blocks   int
	requests uint32
}

// match looks chain up and overwrites found.
func (t *tentative) match(chain []uint64, found *tentativeMatches, backends *backendTable) {
	found.holders = found.holders[:0]
	found.branches = found.branches[:0]
	if t.pairs.Load() == 0 || len(chain) == 0 {
		return
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.matchFrom(&t.chains, chain, 0, found, backends)
	if t.suffixes.requests == 0 {
		return
	}
	for i, hash := range chain {
		if t.starts[hash%startBuckets] > 0 {
			t.matchFrom(&t.suffixes, chain, i, found, backends)
		}
	}
}

// matchFrom follows chain[depth:] down from root.
func (t *tentative) matchFrom(root *segment, chain []uint64, depth int, found *tentativeMatches, backends *backendTable) {
	for seg := t.segments[edge{root, chain[depth]}]; seg != nil; {
		common := commonPrefix(seg.hashes, chain[depth:])
		depth += common
		var next *segment
		if common == len(seg.hashes) && depth < len(chain) {
			next = t.segments[edge{seg, chain[depth]}]
		}
		leaving := seg.requests
		if next != nil {
			leaving -= next.requests
		}
		if leaving > 0 { // otherwise the next segment has the same holders
			found.branches = append(found.branches, branch{depth, leaving})
			found.addHolders(seg, depth, backends)
		}
		seg = next
	}
}

func (f *tentativeMatches) addHolders(seg *segment, blocks int, backends *backendTable) {
	for _, h := range seg.holders {
		if h.live > 0 && h.generation == uint32(backends.generation(h.number)) {
			f.holders = append(f.holders, backendMatch{h.number, uint32(blocks)})
		}
	}
}

// addTentativeHolders notes the backends that are going to hold leading blocks.
func (w *Walk) addTentativeHolders() {
	for _, h := range w.tentative.holders {
		d := &w.backends[h.number]
		if d.epoch != w.epoch {
			*d = depth{epoch: w.epoch}
			w.holders = append(w.holders, h.number)
		}
		d.expected = max(d.expected, h.blocks)
	}
}

// addTentativeFanOut raises Fan by the requests in flight: each one that diverges or ends after a
// block counts as another child. This reveals a shared prefix in a burst long before the first
// answer does.
func (w *Walk) addTentativeFanOut() {
	branches := w.tentative.branches
	slices.SortFunc(branches, func(a, b branch) int { return b.blocks - a.blocks })
	var sum branch
	for _, b := range branches {
		if b.blocks == sum.blocks {
			b.requests += sum.requests
		}
		sum = b
		w.RaiseFan(sum.blocks, sum.requests)
	}
}

// RaiseFan makes Fan at least fan for the given number of leading blocks, which the chain must
// have.
func (w *Walk) RaiseFan(blocks int, fan uint32) {
	for i := blocks - 1; i >= 0 && w.Fan[i] < fan; i-- {
		w.Fan[i] = fan
	}
}
