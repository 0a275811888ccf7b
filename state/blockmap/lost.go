package blockmap

import (
	"time"

	"kvca/state"
)

// RecentIdle divides locations by how long they have been unused. A younger one probably has its
// next turn to come, so the map lacks memory if it must evict one. An older one is kept only
// because there is room.
const RecentIdle = 10 * time.Minute

// ForgetUnusedSince drops the locations of s that have not been used after a time, and takes no
// such locations from peers any more. It takes the lock for a piece at a time.
//
// It is for what a backend has lost without notice, as by a restart that its metrics don't show. A
// long TTL would keep that for a day.
func (m *Map) ForgetUnusedSince(s state.BackendNumber, usedAt time.Duration) {
	st := m.backends.make(s)
	// The time may be before the epoch, for a location that came from a peer.
	until := int64(usedAt>>tickBits) + 1
	if was := st.lostUntil.Load(); was == 0 || until > was {
		st.lostUntil.Store(until)
	}
	for m.forgetOldest(st, uint32(until)+m.ttl) {
	}
}

// forgetOldest drops one piece of the locations that expire before a deadline, and reports whether
// there may be more.
func (m *Map) forgetOldest(st *backendState, deadline uint32) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if st.inc == 0 {
		return false
	}
	in := m.incs.at(uint32(st.inc))
	defer m.publishAge(in)
	for range m.piece {
		if in.count == 0 || !before(m.entries.at(in.oldest).deadline, deadline) {
			return false
		}
		e := m.entries.at(in.oldest)
		hash, leavesGhost := e.hash(), e.leavesGhost()
		m.retire(in.oldest)
		m.expired++
		if leavesGhost && m.ghosts != nil && st.mirror.Load() > 0 { // a cache of unknown size may have evicted it
			*m.ghostOf(hash) |= ghostVoid
		}
	}
	return true
}

// hasLost reports whether ForgetUnusedSince has covered a location that was last used at a tick.
func (st *backendState) hasLost(usedAt int64) bool {
	until := st.lostUntil.Load()
	return until != 0 && usedAt < until
}
