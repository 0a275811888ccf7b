package cost

import "math"

const (
	// SessionGrowth is by how many bytes a session is expected to grow, so that one that has just begun counts too.
	SessionGrowth = 100_000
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

// holdsLastTurn reports whether a backend holds more than the shared prefix, and so served the turn before.
func (p *Prices) holdsLastTurn() bool {
	return p.Request.FollowUp && p.Prefix.Longest > p.Prefix.sharedBytes()
}

// priceMove is for leaving the backend that holds the turn before.
func priceMove(p *Prices, costs []float64) {
	if !p.holdsLastTurn() {
		return
	}
	chance := p.decode.perRequest * math.Sqrt(p.meanRunning)
	for i := range costs {
		if p.Candidates[i].Held < p.Prefix.Longest {
			costs[i] += p.Weights.Move + chance
		}
	}
}

// priceHome is for leaving the session's backend where the block map does not show it.
func priceHome(p *Prices, costs []float64) {
	s, w, longest := &p.Session, &p.Weights, p.Prefix.Longest
	switch {
	case s.Expired > 0:
		// A system prompt that only another backend is known to hold must not draw it away.
		known := float64(longest - p.Candidates[s.Home].Held)
		addToOthers(costs, s.Home, w.Move+p.perNovel*(known+w.Resume*float64(s.Expired-longest)))
	case !s.Starts && !p.holdsLastTurn() && s.Home >= 0 && p.Candidates[s.Home].Held == longest:
		addToOthers(costs, s.Home, min(w.Move, float64(p.Request.Bytes))) // a short prompt has little to gain
	}
}

// priceResidents charges an agent that starts, or has lost its cache, for the sessions that live on each backend.
func priceResidents(p *Prices, costs []float64) {
	s := &p.Session
	lostCache := s.Continues && p.Candidates[s.Home].Held < p.Request.Bytes/2
	if !s.Agent || s.Expired > 0 || !s.Starts && !lostCache {
		return
	}
	perByte := p.Weights.Resident / (1 + p.residentSessions()/float64(len(costs))/manySessions)
	for i, r := range p.Residents {
		costs[i] += perByte * p.Candidates[i].Slowness * (r.Bytes + SessionGrowth*r.Sessions)
	}
}

func (p *Prices) residentSessions() (sessions float64) {
	for _, r := range p.Residents {
		sessions += r.Sessions
	}
	return sessions
}

// priceOccupied makes it worth copying a new session's prefix to an idle backend, if all that hold it have
// more sessions.
func priceOccupied(p *Prices, costs []float64) {
	if !p.Session.Starts || p.Session.Expired > 0 || p.Prefix.Longest == 0 {
		return
	}
	usual := 0.0
	if p.Session.Agent {
		usual = math.Inf(1)
		for _, r := range p.Residents {
			usual = min(usual, unevenAbove*r.Sessions)
		}
	}
	ofHolders := occupiedAt
	for i, r := range p.Residents {
		if p.Candidates[i].Held == p.Prefix.Longest {
			ofHolders = min(ofHolders, max(r.Sessions-usual, 0))
		}
	}
	perSession := p.Weights.Occupied * p.perNovel * float64(p.Prefix.Longest) / occupiedAt
	for i, r := range p.Residents {
		sessions := min(max(r.Sessions-usual, 0), ofHolders)
		if i != p.Session.Home && p.Candidates[i].Active > 0 {
			sessions = ofHolders // busy with more than this session's title
		}
		costs[i] += perSession * sessions
	}
}

// priceLaterTurns charges a known session for the steps of its later turns. A backend counts as better
// only as far as both its running requests and its resident sessions show: the first vary by chance,
// and the second include sessions that have ended. Half a request of either is no reason to move.
func priceLaterTurns(p *Prices, costs []float64) {
	if !p.Session.Continues {
		return
	}
	running := p.sharedSteps(&p.Candidates[p.Session.Home]) - p.ownSteps()/2
	turns := p.laterTurns()
	if running <= 0 || turns == 0 {
		return
	}
	perByte := p.decode.perByte * min(p.meanRunning*float64(len(costs))/max(p.residentSessions(), 1), 1) // sessions pause
	residentCost := func(i int) float64 {
		r := &p.Residents[i]
		return perByte * p.Candidates[i].Slowness * (r.Bytes + r.Sessions*p.Request.Context)
	}
	resident := residentCost(p.Session.Home) - perByte*p.Request.Context
	gain := func(i int) float64 {
		return turns * max(min(running-p.sharedSteps(&p.Candidates[i]), resident-residentCost(i)), 0)
	}
	most := 0.0
	for i := range costs {
		most = max(most, gain(i))
	}
	for i := range costs {
		costs[i] += most - gain(i)
	}
}

// laterTurns is how many more turns the session is expected to have. Its age bounds that, since all sessions seem
// endless while none starts. The age follows from how much its last turn has added.
func (p *Prices) laterTurns() float64 {
	goesOn := p.Model.ChatsGoOn
	if p.Session.Agent {
		goesOn = p.Model.AgentsGoOn
	}
	own := max(p.Request.Bytes-p.Prefix.sharedBytes(), 0)
	soFar := float64(own) / float64(max(p.Request.Bytes-p.Session.LastBytes, 1))
	return min(goesOn/max(1-goesOn, 1.0/maxLaterRequests), soFar/2)
}

// pricePlaces is the prefill that other sessions have to repeat, because the request evicts them.
func pricePlaces(p *Prices, costs []float64) {
	for i, bytes := range p.Evicted {
		costs[i] += bytes * p.perNovel
	}
}
