package router

import "math"

// A prompt that is computed on another backend also draws the requests that follow it: a session's later
// turns, or other requests behind a shared prefix. This file credits a placement with what those gain
// in decoding. Only lasting differences of load count, or sessions would wander with every chance one.

const (
	// maxLaterRequests bounds for how many requests a difference of load is believed to last.
	maxLaterRequests = 64
	// turnMemory is over about how many turns the length of sessions is learned.
	turnMemory = 128
)

// ownRequest is what a request like this one adds to a backend's decodeCost.
func (d *decodePrices) ownRequest() float64 { return 2 * d.perByte * d.context }

// addLaterTurns charges a known session for the steps of its later turns. A backend counts as better
// only as far as both its running requests and its resident sessions show: the first vary by chance,
// and the second include sessions that have ended. Half a request of either is no reason to move.
func (q *selection) addLaterTurns(m *model) {
	home, d := q.hint.backend, &q.decode
	if !q.continuesSession() {
		return
	}
	running := q.decodeCost(home) - d.ownRequest()/2
	turns := min(m.laterTurns(q.req.Session), q.turnsSoFar()/2)
	if running <= 0 || turns == 0 {
		return
	}
	sessions := q.readResidents()
	perByte := d.perByte * min(q.meanRunning*float64(len(q.states))/max(sessions, 1), 1) // sessions pause
	residentCost := func(i int) float64 {
		r := q.residentsOf(i)
		return perByte * q.states[i].slowness * (r.Bytes + r.Sessions*d.context)
	}
	resident := residentCost(home) - perByte*d.context
	gain := func(i int) float64 { return turns * max(min(running-q.decodeCost(i), resident-residentCost(i)), 0) }
	most := 0.0
	for i := 0; resident > 0 && i < len(q.states); i++ {
		most = max(most, gain(i))
	}
	for i := 0; most > 0 && i < len(q.states); i++ {
		q.charge(i, termSession, most-gain(i))
	}
}

// turnsSoFar estimates the session's age from how much its last turn has added. It bounds the turns to come,
// since all sessions seem endless to laterTurns while none starts.
func (q *selection) turnsSoFar() float64 {
	own := max(q.req.Bytes-q.discount.sharedBytes, 0)
	return float64(own) / float64(max(q.req.Bytes-q.hint.lastBytes, 1))
}

// chanceDifference is by how much the decodeCost of two equal backends usually differs.
func (q *selection) chanceDifference() float64 { return q.decode.perRequest * math.Sqrt(q.meanRunning) }

// continuations is the share of a model's turns that continue a known session, for agents or for chats.
func (m *model) continuations(s Session) *movingMean {
	if s.Agent {
		return &m.agentTurns
	}
	return &m.chatTurns
}

// countTurn learns how long sessions last.
func (m *model) countTurn(s Session, continues bool) {
	sample := 0.0
	if continues {
		sample = 1
	}
	m.continuations(s).add(sample, turnMemory)
}

// laterTurns is how many more turns a session is expected to have.
func (m *model) laterTurns(s Session) float64 {
	continues := m.continuations(s).or(0)
	return continues / max(1-continues, 1.0/maxLaterRequests)
}

// gainPerSharer is what each later request behind the shared prefix would gain on an idle backend that had
// it. It is 0 if no backend holds that prefix.
func (q *selection) gainPerSharer() float64 {
	d := &q.discount
	if d.shared == 0 || q.longest < d.sharedBytes {
		return 0
	}
	least := math.Inf(1)
	for i, held := range q.held {
		if held >= d.sharedBytes {
			least = min(least, q.decodeCost(i))
		}
	}
	return max(least-q.decode.ownRequest(), 0)
}

// laterSharers is what a copy of the shared prefix on the eligible backend i saves the requests to come,
// which are taken to be as many as there were. A difference counts as lasting where it is more than
// twofold, and a cache under pressure would not keep the copy. On so idle a backend the copy delays few
// others, so its gain has the same factor as its cost.
func (q *selection) laterSharers(i int, perSharer float64, pressure int) float64 {
	if perSharer == 0 {
		return 0
	}
	d := &q.discount
	requests := min(float64(d.fan[d.shared-1]-1), maxLaterRequests)
	return d.c.NovelFactor * requests * max(perSharer-2*q.decodeCost(i), 0) * (1 - float64(pressure)/pressureLevels)
}
