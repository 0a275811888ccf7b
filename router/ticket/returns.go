package ticket

import (
	"kvca/router/estimate"
	"kvca/router/fleet"
)

// minTestedShare is the part of a prompt that must be tested. Errors in the ratio of bytes to tokens explain a smaller one.
const minTestedShare = 0.125

// returnedPrompt is what a request has of an earlier one on its backend. The zero value is nothing.
//
// A prompt that returns to the backend which had it puts the cache's size to a test. Its depth is how many blocks the backend has
// been sent in between. The mirror knows the depth of what it holds, and estimates that of what it has dropped. Package fleet
// learns the size from the depths at which they hit and miss.
type returnedPrompt struct {
	// The part from..to is tested. What comes before it has been used more recently, such as a system prompt.
	from, to int64
	depth    int
}

// findReturn looks at a request that goes to the eligible backend i. The ticket has its reach.
func (r *planReader) findReturn(t *Ticket, i int) returnedPrompt {
	reach := &t.reach
	switch {
	case !t.cacheable || reach.IsArriving:
	case reach.IsEvictedHere || reach.IsExpiredHere:
		return returnedPrompt{from: r.Match.HeldBy(t.Backend.Number), to: reach.Seen, depth: reach.DroppedDepth}
	case r.Match.IsOnlyHolder(i) && t.Backend.ReportsHits() && t.Backend.MayShrink():
		p := returnedPrompt{to: int64(t.matched * r.Tables.BlockSize), depth: r.Tables.Locations.Depth(t.Backend.Number, r.Query.Now-r.Match.Walk.Idle)}
		if r.Match.Shared < p.to {
			p.from = r.Match.Shared
		}
		return p
	}
	return returnedPrompt{}
}

// learnSize passes the outcome of a returned prompt on. It leaves a prompt out, hit or miss, if something else than an eviction could
// have explained its miss. tokens converts a length of this prompt.
func (t *Ticket) learnSize(tokens func(bytes int64) int64) {
	p := &t.expectation.returned
	hit := t.hitOn(int64(fleet.MinHitShare * float64(p.to)))
	hit.AtCheckpoint = p.to <= t.expectation.shared // the engine saves one where prompts part
	hit.Rewritten = t.expectation.rewrite.cause != ""
	lost := hit
	lost.Cached = tokens(p.from) + max(fleet.MinEvidenceTokens, int64(minTestedShare*float64(hit.Expected)))
	if t.Backend.JudgeHit(lost) != fleet.HitEvicted {
		return
	}
	isHit := t.Backend.JudgeHit(hit) != fleet.HitEvicted // one that ends at an earlier checkpoint has found the conversation too
	if t.reach.IsEvictedHere && !t.reach.IsEdge && t.expectation.followUp && t.Backend.LearnsSize() {
		hits := 0.0
		if isHit {
			hits = 1
		}
		t.model.DroppedHits.Add(estimate.Share, hits)
	}
	t.issuer.fleet.Mirrors.LearnSize(t.Backend, fleet.Return{Depth: p.depth, Hit: isHit, FollowUp: t.expectation.followUp})
}
