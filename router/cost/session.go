package cost

import "math"

const (
	// SessionGrowth is the number of bytes by which a session is expected to grow. It gives weight to a session that
	// has only just started.
	SessionGrowth = 100_000
	// occupiedAt is the number of residents at which a backend counts as fully occupied. A single session decays to
	// this weight after being idle for 0.7 time constants.
	occupiedAt = 0.5
	// For an agent, priceOccupied ignores each backend's residents up to unevenAbove times the number on the emptiest
	// backend. This lets a second team of agents spread over a fleet that a first team already uses.
	unevenAbove = 1.5
	// evictedPerNovel is the number of bytes that other agents must prefill again for each byte that is added to a full
	// cache in which they still get hits. It is above 1 because each of their misses causes further evictions. In the
	// simulator, values from 2 to 4 perform about equally well.
	evictedPerNovel = 3
	// These are thresholds for the fleet's mean Candidate.Missed. Below fitsBelow, the agents fit in the caches. From
	// outgrownAt on, they have outgrown the caches.
	fitsBelow, outgrownAt = 0.1, 0.2
)

// priceStay provides session affinity. It keeps a conversation on the backend of its last turn, and a subagent on its
// parent's backend, as long as the loads differ only at random. It also credits the home for a prefix that the block
// map has dropped, because the engine may keep that prefix much longer.
//
// If the home has only the shared prefix cached, only an agent stays. Other such requests are independent questions
// about one document, which merely look like one session.
func priceStay(p *Prices, costs []float64) {
	s, longest := &p.Session, p.Prefix.Longest
	margin := p.loadNoise()
	switch {
	case s.Expired > 0:
		// Cancel the advantage of other backends, so that a cached system prompt does not draw the session away.
		known := float64(longest - p.Candidates[s.Home].Held)
		addToOthers(costs, s.Home, margin+p.perNovel*(known+p.Weights.Resume*float64(s.Expired-longest)))
	case p.Request.FollowUp && longest > p.Prefix.Shared:
		for i := range costs {
			lost := 1.0
			if c := &p.Candidates[i]; c.Held >= min(longest, p.Request.Bytes) {
				lost = p.overwritten(c)
			}
			costs[i] += lost * margin
		}
	case s.Agent && s.Home >= 0 && !s.Starts && p.Candidates[s.Home].Held == longest:
		addToOthers(costs, s.Home, margin)
	}
}

// loadNoise returns a load difference that two equal backends rarely exceed by chance. It is the cost of one request plus
// two standard deviations of a Poisson-distributed number of requests
// (https://en.wikipedia.org/wiki/Poisson_distribution). In an idle fleet, that is just one request. The cost of a request
// includes the mean queued prefill, but at most this request's own prefill: a longer prefill on the home is a real
// reason to leave.
func (p *Prices) loadNoise() float64 {
	perRequest := p.PerRequest + min(p.fleet.meanQueued, p.leastNovel())
	return perRequest * (1 + 2*math.Sqrt(p.fleet.meanRunning))
}

// leastNovel returns the novel bytes on the candidates that have the longest prefix cached.
func (p *Prices) leastNovel() float64 { return float64(max(p.Request.Bytes-p.Prefix.Longest, 0)) }

// priceResidents spreads agents evenly. An agent that starts, or has lost its cache, is charged for the size and
// expected growth of each backend's residents.
func priceResidents(p *Prices, costs []float64) {
	s := &p.Session
	if !s.Agent || s.Expired > 0 || !s.Starts && !p.hasLostCache() {
		return
	}
	for i, r := range p.Residents {
		costs[i] += p.Weights.Resident * p.Candidates[i].Slowness * (r.Bytes + SessionGrowth*r.Sessions)
	}
}

// hasLostCache reports whether the request is a later turn whose home has less than half of the prompt cached.
func (p *Prices) hasLostCache() bool {
	return p.Session.Continues && p.Candidates[p.Session.Home].Held < p.Request.Bytes/2
}

// priceWorkingCache charges an agent that has lost its cache for the cache hits that its prefill would take from other
// agents. When the agents have outgrown all caches, spreading such turns evenly makes every engine thrash. The rule
// therefore concentrates them on an engine that already has a low hit rate, as far as its queue allows. It does not
// apply while the agents fit: a miss is then accidental, and concentrating the misses would make one engine thrash
// permanently.
//
// Session admission does not replace this rule. Without the rule, agents that --session-wait auto cannot queue take 15
// to 27 % longer (see the study "working-cache").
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

// outgrown returns the confidence that the agents have outgrown the candidates' caches, from 0 to 1.
func (p *Prices) outgrown() float64 {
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

// priceOccupied sends a new session to an idle backend, even though its prefix must be copied there, if every backend
// with that prefix has more residents.
func priceOccupied(p *Prices, costs []float64) {
	if !p.Session.Starts || p.Session.Expired > 0 || p.Prefix.Longest == 0 {
		return
	}
	ignored := 0.0
	if p.Session.Agent {
		ignored = math.Inf(1)
		for _, r := range p.Residents {
			ignored = min(ignored, unevenAbove*r.Sessions)
		}
	}
	fewestWithPrefix := occupiedAt
	for i, r := range p.Residents {
		if p.Candidates[i].Held == p.Prefix.Longest {
			fewestWithPrefix = min(fewestWithPrefix, max(r.Sessions-ignored, 0))
		}
	}
	perSession := p.Weights.Occupied * p.perNovel * float64(p.Prefix.Longest) / occupiedAt
	for i, r := range p.Residents {
		sessions := min(max(r.Sessions-ignored, 0), fewestWithPrefix)
		if i != p.Session.Home && p.Candidates[i].Active > 0 {
			sessions = fewestWithPrefix // the home is exempt: its active request may be this client's request for a chat title
		}
		costs[i] += perSession * sessions
	}
}

// priceLaterTurns charges a continuing session for the decode time of its later turns, so that it can move to a backend
// with a smaller batch. A backend counts as better than the home only as far as both its active requests and its
// residents indicate it. Neither is reliable alone: the requests vary at random, and the residents include sessions
// that have just ended. A difference of up to half a request is ignored in both. Requests that wait for a slot count as
// running, because the later turns would have to wait too.
func priceLaterTurns(p *Prices, costs []float64) {
	if !p.Session.Continues {
		return
	}
	running := p.allSteps(&p.Candidates[p.Session.Home]) - p.ownSteps()/2
	turns := p.laterTurns()
	if running <= 0 || turns == 0 {
		return
	}
	// Sessions pause between turns, so only a fraction of the residents is decoding at any time.
	perByte := p.decode.perByte * min(p.fleet.meanRunning*float64(len(costs))/max(p.residentSessions(), 1), 1)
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

// laterTurns returns the expected number of further turns of the session, assuming a geometric distribution
// (https://en.wikipedia.org/wiki/Geometric_distribution). The result is limited to half of the turns so far, because
// all sessions appear endless during a period in which no new session starts. The number of turns so far is estimated
// from how much the prompt has grown since the last turn.
func (p *Prices) laterTurns() float64 {
	goesOn := p.Model.ChatsGoOn
	if p.Session.Agent {
		goesOn = p.Model.AgentsGoOn
	}
	own := max(p.Request.Bytes-p.Prefix.Shared, 0)
	soFar := float64(own) / float64(max(p.Request.Bytes-p.Session.LastBytes, 1))
	return min(goesOn/max(1-goesOn, 1.0/maxLaterRequests), soFar/2)
}

// pricePlaces charges for the prefill that admitted sessions must repeat because the request evicts their prompts. A
// place is a session's cache reservation under session admission.
func pricePlaces(p *Prices, costs []float64) {
	for i, bytes := range p.Evicted {
		costs[i] += bytes * p.perNovel
	}
}
