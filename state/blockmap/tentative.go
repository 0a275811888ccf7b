package blockmap

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"kvca/state"
)

// tentative keeps the blocks of requests that are routed but not yet answered, in a radix tree.
// Adding or removing a chain takes one step for each branch on its way, not one for each block.
type tentative struct {
	pairs   atomic.Int64 // of a block and a backend; a walk of an empty table takes no lock
	dropped atomic.Uint64

	mu       sync.RWMutex // guards all below
	segments map[edge]*segment
	// chains is the root for whole chains, and suffixes for paths that start at any block. Of these
	// two, only the address and the number of requests are used.
	chains, suffixes segment
	// starts counts the children of suffixes by their first hash, which saves a walk most lookups.
	starts          [startBuckets]uint32
	spare           []*segment // for reuse, at most maxSpare
	bytes, maxBytes int64
}

// segment is a run of blocks that the same requests have.
type segment struct {
	hashes   []uint64
	holders  []tentativeHolder // sorted by backend number
	requests uint32
}

// edge names a segment by its parent and its first block.
type edge struct {
	parent *segment
	first  uint64
}

// tentativeHolder is a backend that is going to hold a segment.
type tentativeHolder struct {
	generation uint32 // low bits of the backend's, as of live
	// live counts the requests of the backend's generation, stale those that were
	// under way when the backend was voided: they still have to be taken back.
	live, stale uint32
	number      state.BackendNumber
}

const (
	startBuckets = 1 << 13
	// At most maxSpare segments of up to maxSpareBlocks wait for reuse: 256 KiB.
	maxSpare       = 16
	maxSpareBlocks = 2048
	// The memory of a segment with its map entry, of a block and of a holder. The slices may have
	// two and four times the capacity that they need.
	bytesPerSegment        = 160
	bytesPerTentativeBlock = 2 * 8
	bytesPerHolder         = 4 * 16
)

// add counts a request of s on path, and returns for how many leading blocks there was room.
func (t *tentative) add(root *segment, path []uint64, s state.BackendNumber, generation uint32) (done int) {
	root.requests++
	for parent := root; done < len(path); {
		seg := t.ensureSegment(parent, path[done:])
		if seg == nil {
			break
		}
		t.addHolder(seg, s, generation)
		done += len(seg.hashes)
		parent = seg
	}
	return done
}

// ensureSegment returns the child of parent that is a prefix of path, creating or splitting one if
// needed. It returns nil if that and one more holder would exceed the bound.
func (t *tentative) ensureSegment(parent *segment, path []uint64) *segment {
	at := edge{parent, path[0]}
	room := t.maxBytes - t.bytes - bytesPerHolder
	seg := t.segments[at]
	if seg == nil {
		if segmentBytes(len(path), 0) > room {
			return nil
		}
		return t.addSegment(at, path)
	}
	common := commonPrefix(seg.hashes, path)
	if common == len(seg.hashes) && room >= 0 {
		return seg
	}
	if segmentBytes(0, len(seg.holders)) > room {
		return nil
	}
	return t.splitSegment(at, seg, common)
}

func segmentBytes(blocks, holders int) int64 {
	return bytesPerSegment + int64(blocks)*bytesPerTentativeBlock + int64(holders)*bytesPerHolder
}

func commonPrefix(a, b []uint64) int {
	n := min(len(a), len(b))
	for i := range n {
		if a[i] != b[i] {
			return i
		}
	}
	return n
}

func (t *tentative) addSegment(at edge, hashes []uint64) *segment {
	seg := t.allocSegment(hashes)
	t.segments[at] = seg
	t.bytes += segmentBytes(len(hashes), 0)
	if at.parent == &t.suffixes {
		t.starts[at.first%startBuckets]++
	}
	return seg
}

// allocSegment returns a segment without holders that has a copy of hashes.
func (t *tentative) allocSegment(hashes []uint64) *segment {
	for i, seg := range slices.Backward(t.spare) {
		if cap(seg.hashes) >= len(hashes) && cap(seg.hashes) <= 2*len(hashes) {
			t.spare = slices.Delete(t.spare, i, i+1)
			seg.hashes = append(seg.hashes[:0], hashes...)
			return seg
		}
	}
	return &segment{hashes: slices.Clone(hashes)}
}

// splitSegment moves the first n blocks of tail into a new parent, which it returns.
func (t *tentative) splitSegment(at edge, tail *segment, n int) *segment {
	head := t.allocSegment(tail.hashes[:n])
	head.holders = append(head.holders, tail.holders...)
	head.requests = tail.requests
	tail.hashes = slices.Clone(tail.hashes[n:])
	t.segments[at] = head
	t.segments[edge{head, tail.hashes[0]}] = tail
	t.bytes += segmentBytes(0, len(head.holders))
	return head
}

func (seg *segment) findHolder(s state.BackendNumber) (index int, found bool) {
	return slices.BinarySearchFunc(seg.holders, s, func(h tentativeHolder, s state.BackendNumber) int { return cmp.Compare(h.number, s) })
}

func (t *tentative) addHolder(seg *segment, s state.BackendNumber, generation uint32) {
	i, found := seg.findHolder(s)
	if !found {
		seg.holders = slices.Insert(seg.holders, i, tentativeHolder{number: s})
		t.bytes += bytesPerHolder
		t.pairs.Add(int64(len(seg.hashes)))
	}
	seg.holders[i].renew(generation)
	seg.holders[i].live++
	seg.requests++
}

// renew moves the live requests to stale if the backend was voided.
func (h *tentativeHolder) renew(generation uint32) {
	if h.generation != generation {
		h.stale += h.live
		h.live = 0
		h.generation = generation
	}
}

// remove undoes add for the blocks that it counted.
func (t *tentative) remove(root *segment, path []uint64, s state.BackendNumber, generation uint32) {
	root.requests--
	for parent := root; len(path) > 0; {
		at := edge{parent, path[0]}
		seg := t.segments[at]
		if seg == nil || len(seg.hashes) > len(path) {
			return
		}
		t.removeHolder(seg, s, generation)
		if seg.requests == 0 {
			t.removeSegment(at, seg)
		}
		path = path[len(seg.hashes):]
		parent = seg
	}
}

// removeHolder removes one request of s. Stale requests go first, since they began earlier.
func (t *tentative) removeHolder(seg *segment, s state.BackendNumber, generation uint32) {
	i, found := seg.findHolder(s)
	if !found {
		return
	}
	seg.requests--
	h := &seg.holders[i]
	h.renew(generation)
	if h.stale > 0 {
		h.stale--
	} else {
		h.live--
	}
	if h.live+h.stale > 0 {
		return
	}
	seg.holders = slices.Delete(seg.holders, i, i+1)
	if cap(seg.holders) > 4*max(len(seg.holders), 1) {
		seg.holders = slices.Clone(seg.holders)
	}
	t.bytes -= bytesPerHolder
	t.pairs.Add(-int64(len(seg.hashes)))
}

func (t *tentative) removeSegment(at edge, seg *segment) {
	delete(t.segments, at)
	t.bytes -= segmentBytes(len(seg.hashes), 0)
	if at.parent == &t.suffixes {
		t.starts[at.first%startBuckets]--
	}
	if cap(seg.hashes) > maxSpareBlocks {
		return
	}
	if len(t.spare) == maxSpare {
		t.spare = slices.Delete(t.spare, 0, 1)
	}
	t.spare = append(t.spare, seg)
}
