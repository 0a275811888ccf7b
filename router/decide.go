package router

import (
	"slices"

	"kvca/state"
	"kvca/state/ledger"
)

// writeOrder lets the policy write the order. A pin and the last resort come before
// any policy. It returns false if no backend is eligible.
func (q *selection) writeOrder(p policy) bool {
	if len(q.eligible) == 0 {
		return false
	}
	q.readLimits()
	q.gathering.gather(q)
	if q.req.Pin != nil {
		if i := slices.Index(q.eligible, q.req.Pin); i >= 0 {
			q.withFreeSlot = 0 // no other's counts
			q.addCandidate(i, 0)
			return true
		}
	}
	p.order(q)
	q.offerFreeSlots()
	if len(q.groups) > 0 {
		q.planSplits(p)
	}
	return true
}

// newTicket turns a grant into what the request carries on with.
func (q *selection) newTicket(m *model, g ledger.Grant) *Ticket {
	r, req := q.router, q.req
	chosen := int(q.order.Candidates[g.Index].Ref)
	b := q.eligible[chosen]
	t := &Ticket{
		Decision: q.decision(g, chosen), Backend: b,
		router: r, model: m, chain: req.Chain, id: q.order.ID, bytes: req.Bytes, media: req.Media,
		partial: req.PartialPrompt, work: req.Work,
		generation: r.locations.Generation(b.Slot),
		cacheable:  !req.SkipsCache && len(req.Chain)+len(req.Marks) > 0,
	}
	if n := len(req.Marks); n > 0 {
		t.mark = req.Marks[n-1].Hash
	}
	if q.mark.bytes > 0 && q.mark.heldBy(b.Slot) {
		t.previousMark = q.mark.single[0]
	}
	if req.Detail {
		t.Decision.Candidates = q.candidates(q.eligible, b.ID)
	}
	matched := 0
	if !req.SkipsCache {
		matched = q.walk.Matched(b.Slot)
	}
	t.matched = matched
	if t.cacheable && (matched == 0 || len(req.Chain)-matched > r.cfg.ExpectAbove) {
		t.expected = r.locations.Expect(b.Slot, req.Chain)
	}
	t.predicted = unpredicted
	if q.indexed(chosen) && req.Index.Whole {
		t.predicted = int64(t.Decision.PredictedTokens)
	}
	t.announce(matched, q.walk.Idle)
	q.bookContext(t, chosen, q.order.Candidates[g.Index].Novel)
	t.bookSequences(req.Sequences)
	_, contextBytes := m.expectedAnswer(req, q.now)
	r.batches.JoinBatch(t.id, int64(contextBytes), q.now)
	if q.samples > 0 {
		m.AddSample(q.samples)
	}
	t.timing = q.startTiming(chosen, m)
	q.openSession(t)
	q.expect(t, chosen)
	q.noteRanks(t, chosen)
	q.noteAdapter(t, chosen, g.Score)
	t.repeat = q.findRepeat()
	if req.Place != nil {
		req.Place.settle(t, req.prefillLeg)
	}
	return t
}

// decision records that the eligible backend i was chosen.
func (q *selection) decision(g ledger.Grant, i int) Decision {
	b, matched := q.eligible[i], 0
	if !q.req.SkipsCache {
		matched = q.walk.Matched(b.Slot)
	}
	d := Decision{
		Phase: q.phase.String(), Policy: q.router.PolicyOf(q.req.Model), Reason: q.reason(i),
		ChainBlocks: q.chainBlocks(), MatchedBlocks: matched, NovelBlocks: q.chainBlocks() - matched,
		Backend: b.ID, Owner: g.Owner, Degraded: g.Degraded, BlockUnit: unitCBR, Session: q.sessionOutcome(i),
	}
	switch {
	case q.req.Fallback != "":
		d.Index, d.Fallback = indexFallback, q.req.Fallback
	case len(q.indexMatches) > 0 && q.req.Index.Whole:
		d.Index = indexWhole
	case len(q.indexMatches) > 0:
		d.Index = indexBeginning
	}
	if q.indexed(i) {
		q.tokenBlocks(&d, i)
	}
	return d
}

// reason names the branch by which the eligible backend i was chosen.
func (q *selection) reason(i int) Reason {
	switch {
	case q.lastResort:
		return ReasonLastResort
	case q.req.Pin != nil && q.eligible[i] == q.req.Pin:
		return ReasonPinned
	case !q.router.models.get(q.req.Model).currentPolicy().usesPrompt():
		return ReasonPolicy
	case q.chainBlocks() == 0 && len(q.req.Marks) == 0 && len(q.indexMatches) == 0:
		return ReasonNoChain
	case q.longest == 0:
		return ReasonMiss
	case q.held[i] < q.longest:
		return ReasonLoadOverride
	default:
		return ReasonHit
	}
}

// candidates lists what the decision thought of each member.
func (q *selection) candidates(members []*Backend, chosen string) []Candidate {
	offered := make(map[state.Slot]*ledger.Candidate, len(q.order.Candidates))
	for i := range q.order.Candidates {
		offered[q.order.Candidates[i].Slot] = &q.order.Candidates[i]
	}
	list := make([]Candidate, 0, len(members))
	for _, b := range members {
		list = append(list, q.candidate(b, offered[b.Slot], b.ID == chosen))
	}
	return list
}

func (q *selection) candidate(b *Backend, offer *ledger.Candidate, chosen bool) Candidate {
	c := Candidate{Backend: b.ID, Load: q.loadOf(b.Slot, b.Bypass(), b.slowness())}
	q.describeMatch(&c, b)
	c.Eligible, c.Why = offer != nil, "costs more"
	switch {
	case chosen:
		c.Why = "chosen"
	case q.req.tried(b):
		c.Why = "tried before"
	case offer == nil && b.Standing() != Available:
		c.Why = b.Standing().String()
	case q.req.excludes(b):
		c.Why = q.req.Excluded[b].Why
		c.Reason = q.req.Excluded[b].Reason
	case offer == nil && q.indexOf(b.Slot) >= 0 && q.states[q.indexOf(b.Slot)].isLeftToLower:
		c.Why = "left to lower priorities"
	case offer == nil && q.indexOf(b.Slot) >= 0 && q.states[q.indexOf(b.Slot)].full:
		c.Why = "has no free slot"
	case offer == nil && !b.answersAlone():
		role, _ := b.Role()
		c.Why = "has the role " + role.String()
	case offer == nil:
		c.Why = "passed over by the policy"
	}
	if offer != nil && len(q.terms) > 0 {
		c.Terms = publicTerms(&q.terms[offer.Ref])
		c.Cost = c.Terms.sum()
	} else if offer != nil {
		c.Cost = q.order.LoadScale*c.Load + offer.Cost
	}
	if q.lastResort && !chosen && b.Standing() != Available {
		c.Eligible, c.Why = false, b.Standing().String()
	}
	return c
}

// describeMatch says what is known of the prompt at a member, and from where.
func (q *selection) describeMatch(c *Candidate, b *Backend) {
	c.MatchedBlocks, c.Index = q.walk.Matched(b.Slot), "map"
	if q.req.Index == nil || q.req.SkipsCache || !b.Precise() {
		return
	}
	c.MatchedBlocks, c.Index = 0, "unheard"
	if m, heard := q.req.Index.Held.Of(b.Slot); heard {
		c.MatchedBlocks, c.Index = m.Tokens/max(m.BlockSize, 1), "index"
	}
}
