package blockmap

import (
	"slices"

	"kvca/state"
)

// Expect counts chain as tentatively held by s, until Unexpect is called with the same arguments.
// If the whole chain does not fit into the tentative table, it records nothing and returns false:
// Unexpect must then not be called. Tentative locations count in Walk.Expected and, as
// continuations, in Walk.Fan, and nowhere else.
func (m *Map) Expect(s state.Slot, chain []uint64) bool {
	return m.expect(&m.tentative.chains, s, chain)
}

// Unexpect undoes one Expect that returned true. It must be called even if the slot was voided in
// between.
func (m *Map) Unexpect(s state.Slot, chain []uint64) { m.unexpect(&m.tentative.chains, s, chain) }

// ExpectSuffix is Expect for a chain of which only the end is known. A walk that reaches the first
// block of suffix expects s to hold all blocks before that one too.
func (m *Map) ExpectSuffix(s state.Slot, suffix []uint64) bool {
	return m.expect(&m.tentative.suffixes, s, suffix)
}

// UnexpectSuffix undoes one ExpectSuffix that returned true.
func (m *Map) UnexpectSuffix(s state.Slot, suffix []uint64) {
	m.unexpect(&m.tentative.suffixes, s, suffix)
}

func (m *Map) expect(root *segment, s state.Slot, path []uint64) bool {
	st := m.slots.make(s)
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

func (m *Map) unexpect(root *segment, s state.Slot, path []uint64) {
	t := &m.tentative
	t.mu.Lock()
	defer t.mu.Unlock()
	t.remove(root, path, s, uint32(m.slots.generation(s)))
}

// tentativeMatches is what the tentative table has of one chain.
type tentativeMatches struct {
	holders  []slotMatch
	branches []branch
}

// slotMatch says that a slot is going to hold so many leading blocks.
type slotMatch struct {
	slot   state.Slot
	blocks uint32
}

// branch counts the requests in flight that end or leave the chain after so many blocks.
type branch struct {
	blocks   int
	requests uint32
}

// match looks chain up and overwrites found.
func (t *tentative) match(chain []uint64, found *tentativeMatches, slots *slots) {
	found.holders = found.holders[:0]
	found.branches = found.branches[:0]
	if t.pairs.Load() == 0 || len(chain) == 0 {
		return
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.matchFrom(&t.chains, chain, 0, found, slots)
	if t.suffixes.requests == 0 {
		return
	}
	for i, hash := range chain {
		if t.starts[hash%startBuckets] > 0 {
			t.matchFrom(&t.suffixes, chain, i, found, slots)
		}
	}
}

// matchFrom follows chain[depth:] down from root.
func (t *tentative) matchFrom(root *segment, chain []uint64, depth int, found *tentativeMatches, slots *slots) {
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
			found.addHolders(seg, depth, slots)
		}
		seg = next
	}
}

func (f *tentativeMatches) addHolders(seg *segment, blocks int, slots *slots) {
	for _, h := range seg.holders {
		if h.live > 0 && h.generation == uint32(slots.generation(h.slot)) {
			f.holders = append(f.holders, slotMatch{h.slot, uint32(blocks)})
		}
	}
}

// addTentativeHolders notes the slots that are going to hold leading blocks.
func (w *Walk) addTentativeHolders() {
	for _, h := range w.tentative.holders {
		d := &w.slots[h.slot]
		if d.epoch != w.epoch {
			*d = depth{epoch: w.epoch}
			w.holders = append(w.holders, h.slot)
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

// RaiseFan makes Fan at least fan for so many leading blocks, which the chain must have.
func (w *Walk) RaiseFan(blocks int, fan uint32) {
	for i := blocks - 1; i >= 0 && w.Fan[i] < fan; i-- {
		w.Fan[i] = fan
	}
}
