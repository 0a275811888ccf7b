package blockmap

import (
	"time"

	"kvca/state"
)

const (
	// lazyDepth is the number of ancestors from which refreshing them costs more than a turn's new
	// blocks do.
	lazyDepth = 32
	// lazyShare divides a location's expected lifetime to give the time for which a refresh may be
	// left out.
	lazyShare = 32
)

// MergeLazily is Merge of a delta, but refreshes the ancestors of a long chain only if their last
// refresh is older than 1/32 of their expected lifetime. Otherwise the new blocks take their
// parent's deadline, so the chain expires or is evicted that much early, and still from its leaf.
// They are also refreshed once a sixteenth of the map has been evicted since the last refresh: after a
// pause in the traffic, the ages of locations overstate their lifetime.
func (m *Map) MergeLazily(s state.Slot, gen uint64, r Run, now time.Duration) (added int) {
	return m.Merge(s, gen, r, m.needsRefresh(s, r, ticks(now)), now)
}

// needsRefresh is false for a run whose blocks are all new and continue a long, recently used chain.
func (m *Map) needsRefresh(s state.Slot, r Run, now uint64) bool {
	st := m.slots.get(s)
	if st == nil || r.Parent == 0 || len(r.Hashes) == 0 {
		return true
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	parent := m.lookup(r.Parent)
	if parent == 0 || st.inc == 0 || m.lookup(r.Hashes[0]) != 0 {
		return true
	}
	location := m.find(parent, st.inc)
	if location == 0 {
		return true
	}
	refreshed := m.entries.at(location).deadline - m.ttl
	allowed := min(uint64(m.expectedLifetime(st, uint32(now))/lazyShare), now-min(m.turnover.began[0], now))
	return !before(uint32(now), refreshed+uint32(allowed)) || !m.hasAncestors(parent, lazyDepth)
}

// turnover measures time by evictions, in periods in each of which 1/lazyShare of the map is evicted.
type turnover struct {
	began [2]uint64 // of the period before the current one, and of the current one, in ticks
	left  int       // evictions until the current one ends
}

// countEviction advances the turnover by one location.
func (m *Map) countEviction() {
	t := &m.turnover
	t.left--
	if t.left <= 0 {
		t.began = [2]uint64{t.began[1], m.clock}
		t.left = m.locations / lazyShare
	}
}

// expectedLifetime returns for how many ticks an unused location of a slot stays. The slot must
// have a location.
func (m *Map) expectedLifetime(st *slotState, now uint32) uint32 {
	in := m.incs.at(uint32(st.inc))
	fill := float64(m.locations) / float64(m.capacity())
	if mirror := st.mirror.Load(); mirror > 0 {
		fill = max(fill, float64(in.count)/float64(mirror))
	}
	oldest := max(int32(now+m.ttl-m.entries.at(in.oldest).deadline), 0)
	return uint32(min(float64(oldest)/fill, float64(m.ttl)))
}

func (m *Map) hasAncestors(b uint32, n int) bool {
	for ; n > 0 && b != 0; n-- {
		b = m.parent(m.entries.at(b))
	}
	return b != 0
}
