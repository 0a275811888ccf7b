package router

import "kvca/state/cbr"

const (
	// sessionGrowth is by how many bytes of CBR a session is expected to grow, so that one
	// that has just begun counts too.
	sessionGrowth = 100_000
	// occupiedAt is how many resident sessions make a backend fully occupied: one that
	// was used within the last seven minutes.
	occupiedAt = 0.5
)

// addSessionCosts adds the terms for sessions to the candidates, which are all the eligible
// in their order. continues says that a backend is known to hold the turn before, so that
// no hint is needed.
func (p costPolicy) addSessionCosts(q *selection, continues bool) {
	switch h, s := q.hint, q.req.Session; {
	case h.expired > 0:
		// A system prompt that only another backend is known to hold must not draw it away.
		known := float64(q.longest - q.held[h.backend])
		q.prefer(h.backend, p.c.Move+q.discount.perByte*(known+p.c.Resume*float64(h.expired-q.longest)))
	case continues:
	case h.backend >= 0:
		if q.held[h.backend] == q.longest {
			q.prefer(h.backend, min(p.c.Move, float64(q.req.Bytes))) // a short prompt has little to gain
		}
	case s.Key != 0 && (s.Agent || q.req.Phase == cbr.Bootstrap):
		p.addResidentCosts(q)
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

// addResidentCosts charges a new session for the sessions that live on each backend.
func (p costPolicy) addResidentCosts(q *selection) {
	q.residents = q.router.cfg.Sessions.Residents(q.residents, q.now)
	occupied := p.c.Occupied * q.discount.perByte * float64(q.longest)
	for i := range q.order.Candidates {
		c := &q.order.Candidates[i]
		if int(c.Slot) >= len(q.residents) {
			continue
		}
		r := &q.residents[c.Slot]
		if r.Sessions == 0 || r.Generation != q.router.locations.Generation(c.Slot) {
			continue
		}
		c.Cost += occupied * min(r.Sessions/occupiedAt, 1)
		if q.req.Session.Agent {
			c.Cost += p.c.Resident * c.Slowness * (r.Bytes + sessionGrowth*r.Sessions)
		}
	}
}
