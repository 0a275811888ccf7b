package blockmap

import (
	"time"
)

// expiryHeap is a heap of the incarnations that have locations, by the deadline of the oldest. Its
// keys are lazy: an incarnation's oldest location is refreshed or removed without updating the
// heap, which can only make the true deadline later, and the key is corrected when it comes to the
// top. Position 0 is unused, so that incarnation.at is 0 for those outside.
type expiryHeap struct {
	heap []uint16
}

func newExpiryHeap() expiryHeap { return expiryHeap{heap: make([]uint16, 1)} }

func (h *expiryHeap) push(incs *pool[incarnation], id uint16, key uint32) {
	h.heap = append(h.heap, id)
	incs.at(uint32(id)).key = key
	h.up(incs, uint32(len(h.heap)-1))
}

func (h *expiryHeap) remove(incs *pool[incarnation], id uint16) {
	at := incs.at(uint32(id)).at
	last := uint32(len(h.heap) - 1)
	moved := h.heap[last]
	h.heap = h.heap[:last]
	incs.at(uint32(id)).at = 0
	if at == last {
		return
	}
	h.heap[at] = moved
	h.up(incs, at)
	h.down(incs, incs.at(uint32(moved)).at)
}

// lower decreases an incarnation's key after a location was inserted at the oldest end.
func (h *expiryHeap) lower(incs *pool[incarnation], id uint16, key uint32) {
	in := incs.at(uint32(id))
	if before(key, in.key) {
		in.key = key
		h.up(incs, in.at)
	}
}

func (h *expiryHeap) up(incs *pool[incarnation], at uint32) {
	id := h.heap[at]
	in := incs.at(uint32(id))
	for at > 1 {
		above := h.heap[at/2]
		over := incs.at(uint32(above))
		if !before(in.key, over.key) {
			break
		}
		h.heap[at], over.at = above, at
		at /= 2
	}
	h.heap[at], in.at = id, at
}

func (h *expiryHeap) down(incs *pool[incarnation], at uint32) {
	id := h.heap[at]
	in := incs.at(uint32(id))
	for {
		child := h.lesser(incs, 2*at)
		if child == 0 {
			break
		}
		below := h.heap[child]
		under := incs.at(uint32(below))
		if !before(under.key, in.key) {
			break
		}
		h.heap[at], under.at = below, at
		at = child
	}
	h.heap[at], in.at = id, at
}

// lesser returns the one of positions at and at+1 that has the sooner key, 0 if
// neither exists.
func (h *expiryHeap) lesser(incs *pool[incarnation], at uint32) uint32 {
	n := uint32(len(h.heap))
	switch {
	case at >= n:
		return 0
	case at+1 == n:
		return at
	case before(incs.at(uint32(h.heap[at+1])).key, incs.at(uint32(h.heap[at])).key):
		return at + 1
	}
	return at
}

// nextToExpire returns the incarnation with the location that is the soonest to expire,
// and that location; 0 if there is none. Void incarnations must be gone.
func (m *Map) nextToExpire() (inc *incarnation, oldest uint32) {
	h := &m.expiry
	for len(h.heap) > 1 {
		in := m.incs.at(uint32(h.heap[1]))
		deadline := m.entries.at(in.oldest).deadline
		if in.key == deadline {
			return in, in.oldest
		}
		in.key = deadline
		h.down(&m.incs, 1)
	}
	return nil, 0
}

// RemoveExpired removes at most limit expired or void locations, releasing the lock after each
// piece, and reports whether more remain. Its work is proportional to what it removes.
func (m *Map) RemoveExpired(now time.Duration, limit int) (expired int, more bool) {
	for {
		var n int
		n, more = m.removeExpiredPiece(ticks(now), min(limit-expired, m.piece))
		expired += n
		if !more || expired >= limit {
			return expired, more
		}
	}
}

func (m *Map) removeExpiredPiece(now uint64, limit int) (removed int, more bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clock = max(m.clock, now)
	removed = m.reclaim(limit)
	if m.firstDead != 0 {
		return removed, true
	}
	for {
		in, i := m.nextToExpire()
		if i == 0 || !expired(m.entries.at(i).deadline, uint32(now)) {
			return removed, false
		}
		if removed >= limit {
			return removed, true
		}
		if removed%prefetchGroup == 0 {
			m.prefetchOldest(in, prefetchGroup)
		}
		m.retire(i)
		m.expired++
		removed++
	}
}
