package blockmap

import (
	"fmt"
	"testing"
	"unsafe"

	"kvca/state"
)

func TestSizesAreWhatTheBoundAssumes(t *testing.T) {
	if n := unsafe.Sizeof(entry{}) + unsafe.Sizeof(bucket{})/bucketLoad; n != bytesPerLocation {
		t.Errorf("a location takes %d bytes, the bound assumes %d", n, bytesPerLocation)
	}
	if n := 4 * unsafe.Sizeof(tentativeHolder{}); n != bytesPerHolder {
		t.Errorf("a tentative holder takes up to %d bytes, the bound assumes %d", n, bytesPerHolder)
	}
}

// check returns the first broken invariant of the map's lists and counts.
func check(m *Map) error {
	for _, f := range []func(*Map) error{checkIndex, checkBlocks, checkLists, checkHeap, checkFree, checkTentative} {
		if err := f(m); err != nil {
			return err
		}
	}
	return nil
}

// eachEntry visits the entries of the index, which are all in use.
func eachEntry(m *Map, f func(i uint32, e *entry) error) error {
	for _, s := range m.index.shards {
		for _, b := range s.buckets {
			for position, tag := range b.tags {
				if tag == 0 {
					continue
				}
				i := b.entries[position] & m.index.entryMask
				if err := f(i, m.entries.at(i)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func checkIndex(m *Map) error {
	seen, blocks := map[uint32]bool{}, map[uint64]bool{}
	err := eachEntry(m, func(i uint32, e *entry) error {
		if seen[i] {
			return fmt.Errorf("entry %d is in the index twice", i)
		}
		seen[i] = true
		if !m.index.has(e.key, i) {
			return fmt.Errorf("entry %d is not found by its key", i)
		}
		if e.count > 0 {
			if blocks[e.hash()] {
				return fmt.Errorf("block %x is there twice", e.hash())
			}
			blocks[e.hash()] = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	if len(seen) != m.locations || len(blocks) != m.blocks {
		return fmt.Errorf("index has %d locations of %d blocks, counted are %d of %d", len(seen), len(blocks), m.locations, m.blocks)
	}
	if m.locations > m.capacity() {
		return fmt.Errorf("%d locations, capacity is %d", m.locations, m.capacity())
	}
	return nil
}

func checkBlocks(m *Map) error {
	fan := map[uint32]uint16{}
	err := eachEntry(m, func(i uint32, e *entry) error {
		if e.count == 0 {
			if b := m.entries.at(e.parent); b.count < 2 || e.key != furtherKey(b.hash(), e.inc) {
				return fmt.Errorf("further location %d has no block", i)
			}
			return nil
		}
		if p := m.parent(e); p != 0 {
			fan[p]++
		}
		incs, previous := map[uint16]bool{e.inc: true}, uint32(0)
		for j := e.more; j != 0; j = m.entries.at(j).more {
			f := m.entries.at(j)
			if f.parent != i || f.previous() != previous || incs[f.inc] || m.find(i, f.inc) != j {
				return fmt.Errorf("further location %d of block %d is wrong", j, i)
			}
			incs[f.inc], previous = true, j
		}
		if len(incs) != int(e.count) {
			return fmt.Errorf("block %d has %d locations, counted are %d", i, len(incs), e.count)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return eachEntry(m, func(i uint32, e *entry) error {
		if e.count > 0 && e.fan != fan[i] {
			return fmt.Errorf("block %d has fan-out %d, counted are %d", i, e.fan, fan[i])
		}
		return nil
	})
}

func checkLists(m *Map) error {
	total := 0
	for id := uint32(1); id < m.incs.used; id++ {
		in := m.incs.at(id)
		n, last := uint32(0), uint32(0)
		for i := in.oldest; i != 0; i = m.entries.at(i).newer {
			e := m.entries.at(i)
			if uint32(e.inc) != id || e.older != last {
				return fmt.Errorf("list of incarnation %d is broken at %d", id, i)
			}
			if last != 0 && !in.unsorted && before(e.deadline, m.entries.at(last).deadline) {
				return fmt.Errorf("list of incarnation %d is out of order at %d", id, i)
			}
			last = i
			n++
		}
		if n != in.count || last != in.newest {
			return fmt.Errorf("incarnation %d has %d locations, counted are %d", id, n, in.count)
		}
		var counted [spanCount]uint32
		for i := in.oldest; i != 0; i = m.entries.at(i).newer {
			counted[in.deadlines.spanOf(m.entries.at(i).deadline)]++
		}
		if counted != in.deadlines.count {
			return fmt.Errorf("incarnation %d has %v locations in its spans, counted are %v", id, counted, in.deadlines.count)
		}
		if in.dead && n == 0 {
			return fmt.Errorf("incarnation %d is dead and empty", id)
		}
		total += int(n)
	}
	if total != m.locations {
		return fmt.Errorf("lists have %d locations, counted are %d", total, m.locations)
	}
	return nil
}

func checkHeap(m *Map) error {
	h := m.expiry.heap
	in := map[uint16]bool{}
	for at := 1; at < len(h); at++ {
		x := m.incs.at(uint32(h[at]))
		if x.at != uint32(at) || x.count == 0 || !x.unsorted && before(m.entries.at(x.oldest).deadline, x.key) {
			return fmt.Errorf("heap is wrong at %d", at)
		}
		if at > 1 && before(x.key, m.incs.at(uint32(h[at/2])).key) {
			return fmt.Errorf("heap is out of order at %d", at)
		}
		in[h[at]] = true
	}
	for id := uint32(1); id < m.incs.used; id++ {
		if m.incs.at(id).count > 0 && !in[uint16(id)] {
			return fmt.Errorf("incarnation %d is not in the heap", id)
		}
	}
	return nil
}

func checkFree(m *Map) error {
	n := 0
	for i := m.free; i != 0; i = m.entries.at(i).newer {
		n++
	}
	if used := int(m.entries.used) - 1; n+m.locations != used {
		return fmt.Errorf("%d entries are free and %d in use, of %d", n, m.locations, used)
	}
	for s := range state.BackendNumber(m.backends.top.Load()) {
		if st := m.backends.get(s); st != nil && st.inc != 0 && m.incs.at(uint32(st.inc)).number != s {
			return fmt.Errorf("slot %d has another's incarnation", s)
		}
	}
	return nil
}

func checkTentative(m *Map) error {
	t := &m.tentative
	var pairs, bytes int64
	var starts [startBuckets]uint32
	for at, seg := range t.segments {
		requests := uint32(0)
		for _, h := range seg.holders {
			requests += h.live + h.stale
		}
		if requests == 0 || requests != seg.requests || requests > at.parent.requests || at.first != seg.hashes[0] {
			return fmt.Errorf("tentative segment %+v under %+v is wrong", seg, at.parent)
		}
		if at.parent == &t.suffixes {
			starts[at.first%startBuckets]++
		}
		pairs += int64(len(seg.hashes) * len(seg.holders))
		bytes += segmentBytes(len(seg.hashes), len(seg.holders))
	}
	if pairs != t.pairs.Load() || bytes != t.bytes || bytes > t.maxBytes || starts != t.starts {
		return fmt.Errorf("%d tentative pairs in %d bytes, counted are %d in %d", pairs, bytes, t.pairs.Load(), t.bytes)
	}
	return nil
}
