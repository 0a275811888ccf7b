package plan

import (
	"kvca/router/fleet"
	"kvca/state"
	"kvca/state/ledger"
)

// Decision returns the record of a decision that chose the eligible backend i.
func (p *Plan) Decision(g ledger.Grant, i int) Decision {
	b, matched := p.Eligible.Backends[i], 0
	if !p.Query.SkipsCache {
		matched = p.Match.Walk.Matched(b.Number)
	}
	d := Decision{
		Phase: p.Match.Phase.String(), Policy: p.policyName, Reason: p.reason(i),
		ChainBlocks: p.Match.ChainBlocks(), MatchedBlocks: matched, NovelBlocks: p.Match.ChainBlocks() - matched,
		Backend: b.ID, Owner: g.Owner, Degraded: g.Degraded, BlockUnit: unitCBR, Session: p.Match.Session.Outcome(i),
	}
	switch {
	case p.Query.Fallback != "":
		d.Index, d.Fallback = indexFallback, p.Query.Fallback
	case len(p.Match.IndexMatches) > 0 && p.Query.Index.Whole:
		d.Index = indexWhole
	case len(p.Match.IndexMatches) > 0:
		d.Index = indexBeginning
	}
	if p.Match.Indexed(i) {
		p.tokenBlocks(&d, i)
	}
	return d
}

// reason returns why the eligible backend i was chosen.
func (p *Plan) reason(i int) Reason {
	switch {
	case p.Eligible.LastResort:
		return ReasonLastResort
	case p.Query.Pin != nil && p.Eligible.Backends[i] == p.Query.Pin:
		return ReasonPinned
	case !p.Policy.UsesPrompt():
		return ReasonPolicy
	case p.Match.ChainBlocks() == 0 && len(p.Query.Marks) == 0 && len(p.Match.IndexMatches) == 0:
		return ReasonNoChain
	case p.Match.ExpectsNoHit():
		return ReasonMiss
	case p.Match.Held[i] < p.Match.Longest:
		return ReasonLoadOverride
	default:
		return ReasonHit
	}
}

// tokenBlocks rewrites a decision's block counts in the engine's own blocks, from the KV index's match for the eligible
// backend i. If that backend has sent no events, another backend's block size is used. If no backend has stored a block
// yet, the counts stay in blocks of CBR.
func (p *Plan) tokenBlocks(d *Decision, i int) {
	size := p.Match.IndexMatches[i].BlockSize
	for k := 0; size == 0 && k < len(p.Match.IndexMatches); k++ {
		size = p.Match.IndexMatches[k].BlockSize
	}
	if size == 0 {
		d.MatchedBlocks, d.NovelBlocks = 0, d.ChainBlocks
		return
	}
	d.BlockUnit = unitTokens
	d.MatchedBlocks = p.Match.IndexMatches[i].Tokens / size
	d.ChainBlocks = max(p.Match.PromptTokens()/size, d.MatchedBlocks)
	d.NovelBlocks = d.ChainBlocks - d.MatchedBlocks
	d.PredictedTokens = p.Match.IndexMatches[i].Tokens
}

// Candidates returns the decision's evaluation of each member.
func (p *Plan) Candidates(members []*fleet.Backend, chosen string) []Candidate {
	offered := make(map[state.BackendNumber]*ledger.Candidate, len(p.Offer.Order.Candidates))
	for i := range p.Offer.Order.Candidates {
		offered[p.Offer.Order.Candidates[i].Backend] = &p.Offer.Order.Candidates[i]
	}
	list := make([]Candidate, 0, len(members))
	for _, b := range members {
		list = append(list, p.candidate(b, offered[b.Number], b.ID == chosen))
	}
	return list
}

// candidate explains one member. offer is nil if a stage has dropped the member. Every reason for dropping a member
// needs a case here.
func (p *Plan) candidate(b *fleet.Backend, offer *ledger.Candidate, chosen bool) Candidate {
	c := Candidate{Backend: b.ID, Load: p.Offer.LoadOf(b.Number, b.Bypass(), b.Slowness())}
	p.describeMatch(&c, b)
	c.Eligible, c.Why = offer != nil, "costs more"
	switch {
	case chosen:
		c.Why = "chosen"
	case p.Query.Request.HasTried(b):
		c.Why = "tried before"
	case offer == nil && b.Standing() != fleet.Available:
		c.Why = b.Standing().String()
	case p.Query.Request.Excludes(b):
		c.Why = p.Query.Excluded[b].Why
		c.Reason = p.Query.Excluded[b].Reason
	case offer == nil && p.Eligible.IndexOf(b.Number) >= 0 && p.Limits.BoundOf(p.Eligible.IndexOf(b.Number)).LeftToLower:
		c.Why = "left to lower priorities"
	case offer == nil && p.Eligible.IndexOf(b.Number) >= 0 && p.Limits.BoundOf(p.Eligible.IndexOf(b.Number)).Full:
		c.Why = "has no free slot"
	case offer == nil && !b.AnswersAlone():
		role, _ := b.Role()
		c.Why = "has the role " + role.String()
	case offer == nil:
		c.Why = "skipped by the routing policy"
	}
	if offer != nil && len(p.Offer.Terms) > 0 {
		c.Terms = publicTerms(&p.Offer.Terms[offer.Ref])
		c.Cost = c.Terms.sum()
	} else if offer != nil {
		c.Cost = p.Offer.Order.LoadScale*c.Load + offer.Cost
	}
	if p.Eligible.LastResort && !chosen && b.Standing() != fleet.Available { // its standing explains more than its cost
		c.Eligible, c.Why = false, b.Standing().String()
	}
	return c
}

// describeMatch sets how many blocks of the prompt a member has cached, and where that count comes from.
func (p *Plan) describeMatch(c *Candidate, b *fleet.Backend) {
	c.MatchedBlocks, c.Index = p.Match.Walk.Matched(b.Number), "map"
	if p.Query.Index == nil || p.Query.SkipsCache || !b.Precise() {
		return
	}
	c.MatchedBlocks, c.Index = 0, "unheard"
	if m, heard := p.Query.Index.Held.Of(b.Number); heard {
		c.MatchedBlocks, c.Index = m.Tokens/max(m.BlockSize, 1), "index"
	}
}
