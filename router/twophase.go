package router

import (
	"kvca/state"
	"kvca/state/cbr"
)

// twoPhase is the reference rule: a bootstrap request goes to the least-loaded
// backend, a follow-up to the least-loaded of those that hold the block before
// the divergence point. Where no eligible backend holds it, all may take it.
type twoPhase struct{ guard Guard }

func (twoPhase) usesPrompt() bool { return true }

func (p twoPhase) order(q *selection) {
	if q.phase == cbr.FollowUp && !q.req.SkipsCache {
		p.addReplicas(q)
		if len(q.order.Candidates) > 0 && !p.guard.trips(q) {
			return
		}
		q.clearCandidates()
	}
	q.addAllCandidates()
}

// addAllCandidates makes every eligible backend a candidate, so that load alone decides.
func (q *selection) addAllCandidates() {
	for i := range q.eligible {
		q.addCandidate(i, 0)
	}
}

// clearCandidates empties the order.
func (q *selection) clearCandidates() {
	q.order.Candidates = q.order.Candidates[:0]
}

// addReplicas makes those candidates that hold the block before the divergence
// point; where the index knows the prompt, those that hold most of it.
func (p twoPhase) addReplicas(q *selection) {
	known := len(q.indexMatches) > 0
	for i, b := range q.eligible {
		switch {
		case known && q.held[i] > 0 && q.held[i] == q.longest,
			!known && !q.req.LoadOnly && q.isReplica(b.Slot):
			q.addCandidate(i, 0)
		}
	}
}

// isReplica reports whether s holds the block before the divergence point, counting the turn before
// as learned while a peer's confirmation is still on its way.
func (q *selection) isReplica(s state.Slot) bool {
	if q.mark.blockBytes > 0 && q.mark.bytes > 0 && q.mark.walk.Divergence == 0 {
		return q.mark.heldBy(s)
	}
	return q.walk.Divergence > 0 && q.walk.Matched(s) >= q.walk.Divergence
}
