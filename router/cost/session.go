package cost

import (
	"math"

	"kvca/internal/heuristic"
)

const (
	// SessionGrowth is by how many bytes a session is expected to grow, so that one that has just begun counts too.
	SessionGrowth = 100_000
	// occupiedAt is how many resident sessions make a backend fully occupied: one that
	// has been idle for 0.7 of the time in which residents fade.
	occupiedAt = 0.5
	// unevenAbove times the sessions of the emptiest backend count as none for an agent, so
	// that a second team spreads over a fleet that the first one uses.
	unevenAbove = 1.5
	// manySessions is the mean number on a backend at which each counts half. Hundreds are
	// short chats, most of them over, and their differences would outweigh the load.
	manySessions = 8
	// evictedPerNovel is how many bytes other agents compute again for each byte that is added to a full cache which they still hit.
	// Each of their misses evicts further ones. In the simulator, 2 to 4 do about equally well.
	evictedPerNovel = 3
	// A fleet that misses less than fitsBelow of its repeated prompts holds its agents, and from outgrownAt on they have outgrown it.
	fitsBelow, outgrownAt = 0.1, 0.2
)

// priceStay keeps a conversation on the backend of its last turn, and a subagent with its parent, while loads differ only
// by chance. That backend may hold the session long after the block map has forgotten it. Where the backend holds only
// a shared prefix, only an agent stays: other such requests are questions about one document, which look like one session.
func priceStay(p *Prices, costs []float64) {
	s, longest := &p.Session, p.Prefix.Longest
	chance := p.stay()
	switch {
	case s.Expired > 0:
		known := float64(longest - p.Candidates[s.Home].Held) // a system prompt elsewhere must not draw it away
		addToOthers(costs, s.Home, chance+p.perNovel*(known+p.Weights.Resume*float64(s.Expired-longest)))
	case p.Request.FollowUp && longest > p.Prefix.Shared:
		for i := range costs {
			lost := 1.0
			if c := &p.Candidates[i]; c.Held >= min(longest, p.Request.Bytes) {
				lost = p.overwritten(c)
			}
			costs[i] += lost * chance
		}
	case s.Agent && s.Home >= 0 && !s.Starts && p.Candidates[s.Home].Held == longest:
		addToOthers(costs, s.Home, chance)
	}
}

// stay is by how much the loads of two equal backends rarely differ. It is one request in an idle fleet. A request
// weighs on the queue too, by no more than this one would: a longer prefill there is no chance, but a reason to leave.
func (p *Prices) stay() float64 {
	perRequest := p.PerRequest + min(p.fleet.meanQueued, p.leastNovel())
	return perRequest * (1 + 2*math.Sqrt(p.fleet.meanRunning))
}

// leastNovel is what is left to compute on the candidates that hold the most.
func (p *Prices) leastNovel() float64 { return float64(max(p.Request.Bytes-p.Prefix.Longest, 0)) }

// priceResidents charges an agent that starts, or has lost its cache, for the sessions that live on each backend.
func priceResidents(p *Prices, costs []float64) {
	s := &p.Session
	if !s.Agent || s.Expired > 0 || !s.Starts && !p.hasLostCache() {
		return
	}
	perByte := p.Weights.Resident
	if heuristic.Uses("many-sessions") {
		perByte /= 1 + p.residentSessions()/float64(len(costs))/manySessions
	}
	for i, r := range p.Residents {
		costs[i] += perByte * p.Candidates[i].Slowness * (r.Bytes + SessionGrowth*r.Sessions)
	}
}

// hasLostCache reports whether the request is a later turn of which its home has less than half.
func (p *Prices) hasLostCache() bool {
	return p.Session.Continues && p.Candidates[p.Session.Home].Held < p.Request.Bytes/2
}

// priceWorkingCache charges an agent that has lost its cache for the hits that it takes from others. Where agents outgrow all caches,
// spreading such turns evenly makes every engine miss. So they gather on an engine that misses already, as far as its queue allows.
// Where the agents fit, a miss is chance, and gathering would make an engine miss for good. Turns do not replace this rule: agents that
// --session-wait auto can't hold take 15 to 27 % longer without it, by the study's section working-cache.
func priceWorkingCache(p *Prices, costs []float64) {
	if !p.Session.Agent || !p.fleet.hasPressure || !p.hasLostCache() {
		return
	}
	perByte := p.outgrown() * evictedPerNovel * p.perNovel
	for i, novel := range p.novel {
		c := &p.Candidates[i]
		costs[i] += perByte * novel * c.Pressure * c.Kept
	}
}

// outgrown is how surely the agents have outgrown the candidates' caches, 0 to 1.
func (p *Prices) outgrown() float64 {
	if !heuristic.Uses("gather-only-in-overload") {
		return 1
	}
	missed := 0.0
	for i := range p.Candidates {
		missed += p.Candidates[i].Missed
	}
	missed /= float64(len(p.Candidates))
	return min(max((missed-fitsBelow)/(outgrownAt-fitsBelow), 0), 1)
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
	if p.Session.Agent && heuristic.Uses("second-team") {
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
// and the second include sessions that have just ended. Half a request of either is no reason to move.
// Requests that wait for a slot count as running: the later turns would wait like them.
func priceLaterTurns(p *Prices, costs []float64) {
	if !p.Session.Continues {
		return
	}
	running := p.allSteps(&p.Candidates[p.Session.Home]) - p.ownSteps()/2
	turns := p.laterTurns()
	if running <= 0 || turns == 0 {
		return
	}
	perByte := p.decode.perByte * min(p.fleet.meanRunning*float64(len(costs))/max(p.residentSessions(), 1), 1) // sessions pause
	residentCost := func(i int) float64 {
		r := &p.Residents[i]
		return perByte * p.Candidates[i].Slowness * (r.Bytes + r.Sessions*p.Request.Context)
	}
	resident := residentCost(p.Session.Home) - perByte*p.Request.Context
	gain := func(i int) float64 {
		return turns * max(min(running-p.allSteps(&p.Candidates[i]), resident-residentCost(i)), 0)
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
	own := max(p.Request.Bytes-p.Prefix.Shared, 0)
	soFar := float64(own) / float64(max(p.Request.Bytes-p.Session.LastBytes, 1))
	return min(goesOn/max(1-goesOn, 1.0/maxLaterRequests), soFar/2)
}

// pricePlaces is the prefill that other sessions have to repeat, because the request evicts them.
func pricePlaces(p *Prices, costs []float64) {
	for i, bytes := range p.Evicted {
		costs[i] += bytes * p.perNovel
	}
}
