package sim

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/trace"
)

// clients run the trace's sessions. Each request is sent to a random node that is up, once the
// response that it waits for has ended.
type clients struct {
	sim      *simulation
	trace    *trace.Trace
	rand     *rand.Rand
	up       []bool        // by node
	next     int           // the session that starts next
	stage    int           // the current stage
	base     time.Duration // when that stage began
	open     int           // sessions in progress
	mostOpen int
	left     int // requests that have not ended
	lastJob  uint64
	live     map[*job]struct{} // requests in flight
}

// session is a session of the trace that is in progress.
type session struct {
	*trace.Session
	number uint64
	stage  int
	began  time.Duration
	left   int
	served []int // by request: the backend that served it, or none
	// openings has, by request, the first request of its conversation.
	openings []*trace.Request
}

// clientTimeout is how long a client tries to find a node that is up, and clientRetryPause is the
// time between two attempts.
const (
	clientTimeout    = time.Minute
	clientRetryPause = time.Second
)

func newClients(s *simulation, t *trace.Trace) *clients {
	c := &clients{
		sim: s, trace: t, rand: s.newRand(chanceClients), up: make([]bool, s.cfg.Nodes),
		left: t.Requests(), live: make(map[*job]struct{}),
	}
	for i := range c.up {
		c.up[i] = true
	}
	return c
}

// begin starts the first sessions. In an open loop, it schedules one session, which then schedules
// the next. In a closed loop, it starts one session per lane.
func (c *clients) begin() {
	if c.trace.Lanes == 0 {
		c.await()
		return
	}
	for range min(c.trace.Lanes, len(c.trace.Sessions)) {
		c.startNext()
	}
}

// await schedules the stage's next session at its start time.
func (c *clients) await() {
	if c.next == c.stageEnd() {
		return
	}
	c.sim.loop.at(c.base+c.trace.Sessions[c.next].Start, func() {
		c.startNext()
		c.await()
	})
}

// stageEnd returns the index of the first session of the next stage.
func (c *clients) stageEnd() int {
	if c.stage < len(c.trace.Stages) {
		return c.trace.Stages[c.stage]
	}
	return len(c.trace.Sessions)
}

// nextStage starts the next stage after the trace's pause. All requests of the previous stage must
// have ended.
func (c *clients) nextStage() {
	c.stage++
	c.sim.loop.after(c.trace.Pause, func() {
		c.base = c.sim.loop.now
		c.await()
	})
}

func (c *clients) startNext() {
	if c.next == len(c.trace.Sessions) {
		return
	}
	s := &session{Session: &c.trace.Sessions[c.next], number: uint64(c.next), stage: c.stage, began: c.sim.loop.now}
	c.next++
	s.left = len(s.Requests)
	if s.left == 0 {
		c.ended()
		return
	}
	s.openings = openingsOf(s.Requests)
	s.served = make([]int, s.left)
	for i := range s.served {
		s.served[i] = none
	}
	c.open++
	c.mostOpen = max(c.mostOpen, c.open)
	c.follow(s, -1)
}

// follow schedules the requests that wait for the response to request i of a session, or for the
// session's start if i is -1.
func (c *clients) follow(s *session, i int) {
	for k := i + 1; k < len(s.Requests); k++ {
		if r := &s.Requests[k]; r.After == i {
			c.sim.loop.after(r.Think, func() { c.sendDue(&job{request: r, session: s, index: k}) })
		}
	}
}

// sendDue sends a request whose pause is over, when Config.OnDue allows it.
func (c *clients) sendDue(j *job) {
	if onDue := c.sim.cfg.OnDue; onDue != nil {
		onDue(j.request, func() { c.send(j) })
		return
	}
	c.send(j)
}

func (c *clients) send(j *job) {
	c.lastJob++
	j.number, j.sent = c.lastJob, c.sim.loop.now
	c.live[j] = struct{}{}
	j.conversation = conversationOf(j, c.sim.tenantOf(j))
	j.timeout = c.sim.timeoutOf(j)
	c.sim.try(j)
}

// resend sends a request to a random node, both the first time and whenever the node turns out to
// be down. Incrementing j.leg cancels the events that simulation.later has scheduled for the
// earlier attempt.
func (s *simulation) resend(j *job) {
	j.leg++
	j.backend, j.tried, j.ticket = none, nil, nil
	if j.node = s.clients.pick(); j.node != none {
		s.later(j, hop, func() { s.arrive(j) })
		return
	}
	if s.loop.now-j.sent >= clientTimeout {
		s.fail(j)
		return
	}
	s.later(j, clientRetryPause, func() { s.resend(j) })
}

// pick returns a random node that is up, or none.
func (c *clients) pick() int {
	n := 0
	for _, up := range c.up {
		if up {
			n++
		}
	}
	if n == 0 {
		return none
	}
	k := c.rand.IntN(n)
	for i, up := range c.up {
		if up {
			if k == 0 {
				return i
			}
			k--
		}
	}
	return none
}

// at lists the requests in flight at a node, in the order in which they were sent.
func (c *clients) at(node int) []*job {
	list := slices.SortedFunc(maps.Keys(c.live), func(a, b *job) int { return cmp.Compare(a.number, b.number) })
	return slices.DeleteFunc(list, func(j *job) bool { return j.node != node })
}

// over handles the end of a request at its client, whether it succeeded or failed. The requests
// that waited for it are sent either way.
func (s *simulation) over(j *job) {
	j.leg++
	c := s.clients
	delete(c.live, j)
	c.left--
	if s.queue != nil {
		s.queue.release(j)
	}
	if s.held != nil {
		s.held.admitNext()
	}
	s.figures.over(j)
	c.follow(j.session, j.index)
	if j.session.left--; j.session.left == 0 {
		c.open--
		took := s.loop.now - j.session.began
		s.figures.sessions.add(took.Seconds())
		s.figures.slowestSession = max(s.figures.slowestSession, took)
		c.ended()
	}
}

// ended handles the end of a session. In a closed loop, it starts another session. Otherwise it
// starts the next stage if this was the stage's last session.
func (c *clients) ended() {
	switch {
	case c.trace.Lanes > 0:
		c.startNext()
	case c.open == 0 && c.stage < len(c.trace.Stages) && c.next == c.stageEnd():
		c.nextStage()
	}
}

// ClientResult summarizes the successful requests of one kind of client.
type ClientResult struct {
	// TTFT and LastToken count from the arrival at a gateway.
	TTFT      Distribution `json:"ttft_s"`
	LastToken Distribution `json:"last_token_s"`
	// DurationS is from the arrival of the first request to the end of the last response.
	DurationS float64 `json:"duration_s"`
}

// clientFigures has the times of each kind of client, by trace.Request.Client. The zero value is
// ready.
type clientFigures map[string]*clientTimes

type clientTimes struct {
	ttfts, lastTokens []float64 // seconds
	from, to          time.Duration
}

// add counts a request whose response has ended at now, unless the trace gives it no kind of
// client.
func (f *clientFigures) add(j *job, now time.Duration) {
	name := j.request.Client
	if name == "" {
		return
	}
	if *f == nil {
		*f = make(clientFigures)
	}
	c := (*f)[name]
	if c == nil {
		c = &clientTimes{from: j.arrived}
		(*f)[name] = c
	}
	c.ttfts = append(c.ttfts, j.ttft.Seconds())
	c.lastTokens = append(c.lastTokens, (now - j.arrived).Seconds())
	c.from = min(c.from, j.arrived)
	c.to = now
}

func (f clientFigures) results() map[string]ClientResult {
	if f == nil {
		return nil
	}
	results := make(map[string]ClientResult, len(f))
	for name, c := range f {
		results[name] = ClientResult{TTFT: distributionOf(c.ttfts), LastToken: distributionOf(c.lastTokens), DurationS: (c.to - c.from).Seconds()}
	}
	return results
}
