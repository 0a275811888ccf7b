package sim

import (
	"time"

	"kvca/bench/rival"
	"kvca/bench/trace"
	"kvca/router"
	sessions "kvca/state/session"
)

// job is one request of the trace on its way: from its client to a node, to an
// engine, and back.
type job struct {
	// units is what it holds of the queue, which it has reached when it was enqueued.
	units    int
	enqueued time.Time
	request  *trace.Request
	session  *session
	index    int    // in the session
	number   uint64 // in the order of sending, unique
	// conversation is the name that the proxy would derive from its tenant and its first message.
	conversation sessions.Key

	node    int // where it was sent last
	backend int // where that sent it, nobody before
	tried   []int
	ticket  any // the gateway's own, of the decision that holds
	place   *router.Place
	id      uint64

	// leg counts the turns that its course has taken. What was under way before a
	// turn, an answer over a connection that has broken, is not heard any more.
	leg        int
	reserved   bool // the gateway has decided, and was not told of the end
	begun      bool // the gateway has seen the first token
	answered   bool // the gateway has seen the whole answer
	split      bool // another engine computes its prompt
	prefilling bool // and has not answered yet
	failed     bool // there will be no answer, or no more of it

	sent       time.Duration // first
	arrived    time.Duration // first, at a gateway
	ttft       time.Duration // from then until the gateway saw the first token
	firstToken time.Duration // when the engine made it
	tokens     int           // that the engine has reported after the first
	cached     int           // prompt tokens that the engine had
	reported   int           // the same as its answer says, -1 if that does not
}

// hop is the time between client and gateway, and between gateway and engine, one
// way: a network within a data centre, and the work at either end.
const hop = 500 * time.Microsecond

// attempts is how many backends a gateway tries a request on, as the product's
// proxy does by default.
const attempts = 3

// later lets do happen when d has passed, unless j's course turns before.
func (s *simulation) later(j *job, d time.Duration, do func()) {
	leg := j.leg
	s.loop.after(d, func() {
		if j.leg == leg {
			do()
		}
	})
}

// arrive is at the gateway, where the client's connection may be refused.
func (s *simulation) arrive(j *job) {
	if j.arrived == 0 {
		j.arrived = s.loop.now
	}
	if !s.clients.up[j.node] {
		s.later(j, hop, func() { s.resend(j) })
		return
	}
	if s.held != nil {
		s.held.admit(j)
		return
	}
	s.enqueue(j)
}

func (s *simulation) route(j *job) {
	j.leg++
	leg := j.leg
	s.gate.route(j, func(backend int, ticket any) {
		if j.leg == leg {
			s.decided(j, backend, ticket)
		}
	})
}

func (s *simulation) decided(j *job, backend int, ticket any) {
	j.backend, j.ticket = backend, ticket
	if backend == none {
		s.fail(j)
		return
	}
	j.reserved = true
	first := s.firstEngine(j)
	s.later(j, hop, func() { s.engines.submit(first, j) })
}

// The events that a request meets at an engine come here as they happen there;
// the gateway learns of them one hop later, the client two.

func (s *simulation) refused(j *job) {
	s.later(j, hop, func() { s.broken(j) })
}

func (s *simulation) rejected(j *job) {
	s.later(j, hop, func() {
		s.end(j)
		s.fail(j)
	})
}

func (s *simulation) firstToken(j *job) {
	j.firstToken = s.loop.now
	s.figures.prefilled(j)
	if !s.cfg.Unstreamed {
		s.later(j, hop, func() { s.begin(j) })
		return
	}
	if t, ok := j.ticket.(*rival.Ticket); ok {
		t.BeginUnseen(s.loop.now)
	}
}

// begin passes the first byte of an answer to the gateway, and on to the client.
func (s *simulation) begin(j *job) {
	j.begun = true
	j.ttft = s.loop.now - j.arrived
	s.gate.begin(j)
	s.later(j, hop, func() { s.figures.seen(j, s.loop.now-j.arrived) })
}

func (s *simulation) done(j *job) {
	s.figures.decoded(j)
	s.later(j, hop, func() {
		if s.cfg.Unstreamed {
			s.begin(j)
		}
		j.answered = true
		if s.cfg.OnAnswer != nil {
			s.cfg.OnAnswer(Answer{
				Arrived: j.arrived, TTFT: j.ttft, Duration: s.loop.now - j.arrived,
				PromptTokens: j.request.PromptTokens, CachedTokens: j.cached, OutputTokens: j.request.OutputTokens,
				Waited: j.request.After >= 0, Backend: j.backend, Request: j.request,
			})
		}
		j.reported = j.cached
		if s.cfg.NoCachedTokens {
			j.reported = -1
		}
		s.end(j)
		s.later(j, hop, func() { s.over(j) })
	})
}

// end tells the gateway that a request is over, if there is anything to tell.
func (s *simulation) end(j *job) {
	if j.reserved {
		j.reserved = false
		s.gate.end(j)
		j.ticket = nil
	}
}

// broken is a connection to an engine that broke or was refused: as long as no
// byte has gone to the client, another backend is tried.
func (s *simulation) broken(j *job) {
	s.end(j)
	j.tried = append(j.tried, j.backend)
	if j.begun || len(j.tried) >= attempts {
		s.fail(j)
		return
	}
	s.figures.retried++
	s.route(j)
}

// orphaned is a request whose node was killed. Its client sends it again, unless
// it has had a part of the answer.
func (s *simulation) orphaned(j *job) {
	j.leg++
	s.end(j)
	s.engines.cancel(j)
	if j.begun || j.failed {
		s.fail(j)
		return
	}
	s.later(j, hop, func() { s.resend(j) })
}

// fail tells the client that there will be no answer, or no more of it.
func (s *simulation) fail(j *job) {
	if !j.failed {
		j.failed = true
		s.figures.failed++
	}
	s.later(j, hop, func() { s.over(j) })
}
