package blockmap

import (
	"time"

	"kvca/state"
)

const (
	// spanCount is the most spans of a histogram.
	spanCount = 16
	// spansPerList is how many spans a list fills at first. They shrink as their blocks are used
	// again, and are then joined.
	spansPerList = 12
)

// histogram counts the locations of one list in spans of deadlines, the oldest span first. The zero
// value is the histogram of an empty list.
//
// A block's depth is the number of blocks that its backend has used since. An engine evicts the
// least recently used first, so a cache of 1,000 blocks holds a block of depth 900, and has lost
// one of depth 1,100. Counting them along the backend's list would take too long.
type histogram struct {
	// from is the earliest deadline of a span. The deadline of the first span is not set: it has
	// all that is older than the second.
	from, count [spanCount]uint32
	newest      uint8  // the last span in use
	latest      uint32 // no location has a later deadline
}

// spanOf returns the span that counts a deadline.
func (h *histogram) spanOf(deadline uint32) uint8 {
	if h.newest == 0 || before(deadline, h.from[1]) { // evictions take from here
		return 0
	}
	i := h.newest
	for before(deadline, h.from[i]) {
		i--
	}
	return i
}

// add counts a location that joins the given number of other locations.
func (h *histogram) add(deadline, others uint32) {
	switch {
	case others == 0:
		h.newest = 0
		h.latest = deadline
	case before(h.latest, deadline):
		h.latest = deadline
		if h.count[h.newest] > others/spansPerList {
			h.beginSpan(deadline)
		}
	}
	h.count[h.spanOf(deadline)]++
}

func (h *histogram) remove(deadline uint32) { h.count[h.spanOf(deadline)]-- }

// beginSpan appends an empty span. If all are in use, it joins the two neighbours with the fewest
// locations.
func (h *histogram) beginSpan(from uint32) {
	for h.newest > 0 && h.count[0] == 0 { // or the deadline of an old span could wrap around
		h.join(0)
	}
	if h.newest == spanCount-1 {
		smallest := uint8(0)
		for i := range h.newest {
			if h.count[i]+h.count[i+1] < h.count[smallest]+h.count[smallest+1] {
				smallest = i
			}
		}
		h.join(smallest)
	}
	h.newest++
	h.from[h.newest] = from
}

// join adds the span behind i to it.
func (h *histogram) join(i uint8) {
	h.count[i] += h.count[i+1]
	copy(h.from[i+1:], h.from[i+2:])
	copy(h.count[i+1:], h.count[i+2:])
	h.count[spanCount-1] = 0
	h.newest--
}

// countFrom estimates how many locations have that deadline or a later one. oldest is the earliest
// deadline of all. The locations of a span are taken to be spread evenly.
func (h *histogram) countFrom(deadline, oldest uint32) (n int) {
	span := h.spanOf(deadline)
	for _, count := range h.count[span+1:] {
		n += int(count)
	}
	from, until := h.from[span], h.latest+1
	if span == 0 {
		from = oldest
	}
	if span < h.newest {
		until = h.from[span+1]
	}
	share := float64(int32(until-deadline)) / float64(max(int32(until-from), 1))
	return n + int(min(max(share, 0), 1)*float64(h.count[span]))
}

// Depth estimates how many locations of s have been used at a time or later. It errs by one span at
// most, which is usually under a tenth of all locations of s. It takes a read lock.
func (m *Map) Depth(s state.BackendNumber, usedAt time.Duration) int {
	st := m.backends.get(s)
	if st == nil {
		return 0
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	in := m.incs.at(uint32(st.inc))
	if in.count == 0 {
		return 0
	}
	return in.deadlines.countFrom(uint32(usedAt>>tickBits)+m.ttl, m.entries.at(in.oldest).deadline)
}
