package router

import (
	"math"

	"kvca/state/cbr"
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
		sessions := q.readResidents()
		if q.longest > 0 {
			p.addOccupiedCosts(q)
		}
		if q.req.Session.Agent {
			p.addResidentCosts(q, sessions)
		}
	case !continues && h.backend >= 0 && q.held[h.backend] == q.longest:
		q.prefer(h.backend, min(p.c.Move, float64(q.req.Bytes))) // a short prompt has little to gain
	}
	if q.req.Session.Agent && q.continuesSession() && q.hint.expired == 0 && q.held[q.hint.backend] < q.req.Bytes/2 {
		p.addResidentCosts(q, q.readResidents()) // it has lost its cache, and settles anew
	}
}

// continuesSession reports whether the request is a later turn of a session whose backend is eligible.
func (q *selection) continuesSession() bool {
	return q.hint.known && !q.hint.starts && q.req.Phase == cbr.FollowUp
}

// prefer makes all candidates but the one at place i dearer by cost.
func (q *selection) prefer(i int, cost float64) {
	for k := range q.order.Candidates {
		if k != i {
			q.charge(k, termSession, cost)
		}
	}
}

// addResidentCosts charges an agent's session for those that live on each backend. sessions is their sum.
func (p costPolicy) addResidentCosts(q *selection, sessions float64) {
	perByte := p.c.Resident / (1 + sessions/float64(len(q.states))/manySessions)
	for i := range q.order.Candidates {
		r := q.residentsOf(i)
		q.charge(i, termSession, perByte*q.states[i].slowness*(r.Bytes+sessionGrowth*r.Sessions))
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
		sessions := min(excess(i), ofHolders)
		if sessions < ofHolders && i != q.hint.backend && q.states[i].active > 0 {
			sessions = ofHolders // busy with more than this session's title
		}
		q.charge(i, termSession, perSession*sessions)
	}
}

// readResidents fills residents, and returns the number of other sessions on the eligible backends.
func (q *selection) readResidents() (sessions float64) {
	q.residents = q.router.cfg.Sessions.Residents(q.residents, q.req.Session.Key, q.now)
	for i := range q.states {
		sessions += q.residentsOf(i).Sessions
	}
	return sessions
}

// residentsOf returns the other sessions of the eligible backend i.
func (q *selection) residentsOf(i int) session.Residents {
	if s := q.states[i].slot; int(s) < len(q.residents) && q.residents[s].Generation == q.router.locations.Generation(s) {
		return q.residents[s]
	}
	return session.Residents{}
}
