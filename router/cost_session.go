package router

import (
	"math"

	"kvca/state/session"
)

const (
	// sessionGrowth is by how many bytes of CBR a session is expected to grow, so that one
	// that has just begun counts too.
	sessionGrowth = 100_000
	// occupiedAt is how many resident sessions make a backend fully occupied: one that
	// was used within the last seven minutes.
	occupiedAt = 0.5
	// unevenAbove times the sessions of the emptiest backend count as none for an agent, so
	// that a second team spreads over a fleet that the first one uses.
	unevenAbove = 1.5
	// manySessions is the mean number on a backend at which each counts half. Hundreds are
	// short chats, most of them over, and their differences would outweigh the load.
	manySessions = 8
)

// addSessionCosts adds the terms for sessions to the candidates, which are all the eligible
// in their order. continues says that a backend is known to hold the turn before, so that
// no hint is needed.
func (p costPolicy) addSessionCosts(q *selection, continues bool) {
	switch h := q.hint; {
	case h.expired > 0:
		// A system prompt that only another backend is known to hold must not draw it away.
		known := float64(q.longest - q.held[h.backend])
		q.prefer(h.backend, p.c.Move+q.discount.perByte*(known+p.c.Resume*float64(h.expired-q.longest)))
	case h.starts:
		q.residents = q.router.cfg.Sessions.Residents(q.residents, q.req.Session.Key, q.now)
		if q.longest > 0 {
			p.addOccupiedCosts(q)
		}
		if q.req.Session.Agent {
			p.addResidentCosts(q)
		}
	case !continues && h.backend >= 0 && q.held[h.backend] == q.longest:
		q.prefer(h.backend, min(p.c.Move, float64(q.req.Bytes))) // a short prompt has little to gain
	}
}

// prefer makes all candidates but the one at place i dearer by cost.
func (q *selection) prefer(i int, cost float64) {
	for k := range q.order.Candidates {
		if k != i {
			q.order.Candidates[k].Cost += cost
		}
	}
}

// addResidentCosts charges an agent's new session for those that live on each backend.
func (p costPolicy) addResidentCosts(q *selection) {
	sessions := 0.0
	for i := range q.states {
		sessions += q.residentsOf(i).Sessions
	}
	perByte := p.c.Resident / (1 + sessions/float64(len(q.states))/manySessions)
	for i := range q.order.Candidates {
		c, r := &q.order.Candidates[i], q.residentsOf(i)
		c.Cost += perByte * c.Slowness * (r.Bytes + sessionGrowth*r.Sessions)
	}
}

// addOccupiedCosts makes it worth copying a new session's prefix to an idle backend, if
// all that hold it have more sessions.
func (p costPolicy) addOccupiedCosts(q *selection) {
	usual := 0.0
	if q.req.Session.Agent {
		usual = math.Inf(1)
		for i := range q.states {
			usual = min(usual, unevenAbove*q.residentsOf(i).Sessions)
		}
	}
	excess := func(i int) float64 { return max(q.residentsOf(i).Sessions-usual, 0) }
	ofHolders := occupiedAt
	for i, held := range q.held {
		if held == q.longest {
			ofHolders = min(ofHolders, excess(i))
		}
	}
	perSession := p.c.Occupied * q.discount.perByte * float64(q.longest) / occupiedAt
	for i := range q.order.Candidates {
		c, sessions := &q.order.Candidates[i], min(excess(i), ofHolders)
		if sessions < ofHolders && i != q.hint.backend && q.router.loads.Load(c.Slot).Active+c.Bypass > 0 {
			sessions = ofHolders // busy with more than this session's title
		}
		c.Cost += perSession * sessions
	}
}

// residentsOf returns the other sessions of the eligible backend i.
func (q *selection) residentsOf(i int) session.Residents {
	if s := q.states[i].slot; int(s) < len(q.residents) && q.residents[s].Generation == q.router.locations.Generation(s) {
		return q.residents[s]
	}
	return session.Residents{}
}
