package router

import (
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/cbr"
)

// mark is the longest request that this one continues, among those whose backend
// is known.
type mark struct {
	bytes      int64 // its length, 0 where none is known
	blockBytes int64 // its complete blocks' share of that
	walk       blockmap.Walk
	single     [1]uint64
}

// heldBy counts a peer's announcement too: a follow-up proves that the turn before was answered,
// and may overtake the confirmation.
func (m *mark) heldBy(s state.Slot) bool { return m.walk.Expected(s) > 0 }

// findMark looks a follow-up's marks up, the longest first; those inside blocks
// that are known already add nothing. A request without an answer in it continues
// no other one, even if it repeats one: a short question that many ask is no reason
// to send them all to one backend.
func (q *selection) findMark() {
	q.mark.bytes = 0
	if q.req.SkipsCache || q.req.Phase != cbr.FollowUp {
		return
	}
	blockSize := int64(q.router.cfg.BlockSize)
	known := int64(q.walk.Divergence) * blockSize
	for i := len(q.req.Marks) - 1; i >= 0 && q.req.Marks[i].Bytes > known; i-- {
		q.mark.single[0] = q.req.Marks[i].Hash
		q.router.locations.Walk(q.mark.single[:], q.now, &q.mark.walk)
		if len(q.mark.walk.Holders()) > 0 {
			q.mark.bytes = q.req.Marks[i].Bytes
			q.mark.blockBytes = q.mark.bytes / blockSize * blockSize
			return
		}
	}
}

// holds is whether backend s is known to hold the block or mark of that hash.
func (r *Router) holds(s state.Slot, hash uint64) bool {
	q := r.selections.Get().(*selection)
	defer r.selections.Put(q)
	q.mark.single[0] = hash
	r.locations.Walk(q.mark.single[:], r.now(), &q.mark.walk)
	return q.mark.walk.Matched(s) > 0
}
