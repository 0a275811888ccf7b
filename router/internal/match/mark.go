package match

import (
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// Mark is the longest request that this one continues, among those whose backend
// is known.
type Mark struct {
	Bytes      int64 // its length, 0 where none is known
	blockBytes int64 // its complete blocks' share of that
	walk       blockmap.Walk
	hash       [1]uint64
}

// Hash names that request in the block map. It is valid if Bytes is above 0.
func (m *Mark) Hash() uint64 { return m.hash[0] }

// HeldBy reports whether backend s has served that request.
// It counts a peer's announcement too: a follow-up proves that the turn before was answered,
// and may overtake the confirmation.
func (m *Mark) HeldBy(s state.BackendNumber) bool { return m.walk.Expected(s) > 0 }

// findMark looks a follow-up's marks up, the longest first; those inside blocks
// that are known already add nothing. A request without an answer in it continues
// no other one, even if it repeats one: a short question that many ask is no reason
// to send them all to one backend.
func (m *Match) findMark() {
	m.Mark.Bytes = 0
	if m.req.SkipsCache || m.req.Phase != cbr.FollowUp {
		return
	}
	blockSize := int64(m.tables.BlockSize)
	known := int64(m.Walk.Divergence) * blockSize
	for i := len(m.req.Marks) - 1; i >= 0 && m.req.Marks[i].Bytes > known; i-- {
		m.Mark.hash[0] = m.req.Marks[i].Hash
		m.tables.Locations.Walk(m.Mark.hash[:], m.req.Now, &m.Mark.walk)
		if len(m.Mark.walk.Holders()) > 0 {
			m.Mark.Bytes = m.req.Marks[i].Bytes
			m.Mark.blockBytes = m.Mark.Bytes / blockSize * blockSize
			return
		}
	}
}
