package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/place"
	"kvca/router/query"
	"kvca/router/queue/admission"
	"kvca/router/ticket"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/ring"
	sessions "kvca/state/session"
)

// Run plays a trace in virtual time. It returns early only where ctx ends.
func Run(ctx context.Context, cfg Config, t *trace.Trace) (*Result, error) {
	began := time.Now()
	s, err := newSimulation(cfg, t)
	if err != nil {
		return nil, err
	}
	if err := s.play(ctx); err != nil {
		return nil, err
	}
	r := s.result()
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// simulation is one run. Everything in it belongs to the goroutine of the loop.
type simulation struct {
	cfg     Config
	loop    loop
	engines *engines
	events  *events // nil where the engines publish none
	clients *clients
	gate    gateway
	figures figures
	queue   *queue     // nil without Config.MaxActive
	held    *heldTurns // nil unless sessions wait
	// starting are nodes that were started and are not ready.
	starting []bool

	tierOwner *engine.Engine // has made the shared tier; nil without one
}

func newSimulation(cfg Config, t *trace.Trace) (*simulation, error) {
	if err := errors.Join(cfg.Validate(), checkTrace(t)); err != nil {
		return nil, fmt.Errorf("configure simulation: %w", err)
	}
	s := &simulation{cfg: cfg.withDefaults()}
	s.starting = make([]bool, s.cfg.Nodes)
	s.figures.sim = s
	s.figures.lastTokensOf = make(map[string][]float64)
	s.engines = newEngines(s)
	if s.cfg.Precise {
		s.events = newEvents(s)
	}
	s.clients = newClients(s, t)
	s.loop.isIdle = func() bool { return len(s.clients.live) == 0 }
	var err error
	if s.gate, err = s.newGateway(); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *simulation) newGateway() (gateway, error) {
	switch {
	case s.cfg.Policy == rival.ThunderAgentName:
		return newThunderAgent(s), nil
	case !s.cfg.isProduct():
		return newRivals(s)
	case s.cfg.Nodes > 1:
		return newProductCluster(s)
	default:
		return newProduct(s)
	}
}

// play lets time pass until every request is over.
func (s *simulation) play(ctx context.Context) error {
	defer s.gate.close()
	return s.playOpen(ctx)
}

// playOpen leaves the gateway as it is then.
func (s *simulation) playOpen(ctx context.Context) error {
	s.loop.every(sampleInterval, s.figures.sample)
	s.disturb()
	s.clients.begin()
	if err := s.loop.run(ctx, func() bool { return s.clients.left == 0 }); err != nil {
		return fmt.Errorf("simulate %s: %w at %v of virtual time, %d requests left", s.cfg.Policy, err, s.loop.now, s.clients.left)
	}
	return nil
}

// What chance decides has a source of its own each, so that one more throw of
// the dice in one place changes nothing in another.
const (
	chanceClients = iota
	chanceRivals
	chanceNetwork
	chanceNodes // and those after it, one a node
)

func (s *simulation) newRand(concern int) *rand.Rand {
	return rand.New(rand.NewPCG(s.cfg.Seed, uint64(concern)))
}

// job is one request of the trace on its way: from its client to a node, to an
// engine, and back.
type job struct {
	// units is the room that the request holds for its tenant in the queue. It is unrelated to the units of a trace. enqueued is
	// when it reached that queue.
	units    int
	enqueued time.Time
	request  *trace.Request
	session  *session
	index    int    // in the session
	number   uint64 // in the order of sending, unique
	// conversation is the name that the proxy would derive from its tenant and its first message.
	conversation sessions.Key
	timeout      Timeout
	gaveUp       int // how often its client has left
	holds        int // how often it has waited for a place
	// sentAt is when the client sent its latest try. A gateway sees each try as a new request, with a deadline of its own.
	sentAt time.Duration
	// waiter is its entry in a queue of the product, nil unless it has waited there. heldSince is when its wait for a place began.
	waiter    *admission.Waiter
	heldSince time.Duration

	node    int // where it was sent last
	backend int // where that node sent it; none until then
	tried   []int
	ticket  any // the gateway's own, of the decision that holds
	place   *place.Place
	id      uint64

	// leg counts how often the request has changed course: it was sent anew, routed, or has ended. An event that later has planned is
	// dropped if leg has changed since, so j.leg++ cancels them all. It is unrelated to the legs of a split request.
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
	loaded     int           // prompt tokens that came from a CPU tier
}

// closePlace ends the request's turn in a cache, if it has one.
func (j *job) closePlace() {
	j.place.Close(j.answered)
	j.place = nil
}

// hop is the time between client and gateway, and between gateway and engine, one
// way: a network within a data centre, and the work at either end.
const hop = 500 * time.Microsecond

// attempts is how many backends a gateway tries a request on, as the product's
// proxy does by default.
const attempts = 3

// later calls do after d, unless j.leg has changed by then.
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
				Waited: j.request.After >= 0, Backend: j.backend, Request: j.request, LoadedTokens: j.loaded,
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
	s.withdraw(j)
	if j.begun || j.failed {
		s.fail(j)
		return
	}
	s.later(j, hop, func() { s.resend(j) })
}

// withdraw takes a request out of its gateway and its engine, wherever it is.
func (s *simulation) withdraw(j *job) {
	j.leg++
	s.end(j)
	s.engines.cancel(j)
	if s.queue != nil {
		s.queue.withdraw(j)
	}
	if s.held != nil {
		s.held.withdraw(j)
	}
}

// fail tells the client that there will be no answer, or no more of it.
func (s *simulation) fail(j *job) {
	if !j.failed {
		j.failed = true
		s.figures.failed++
	}
	if s.held != nil {
		s.held.withdraw(j)
	}
	s.later(j, hop, func() { s.over(j) })
}

// unitBytes is how many bytes of CBR one name of the trace stands for.
const unitBytes = trace.UnitTokens * trace.BytesPerToken

// maxMarks is how many marks the product's hasher keeps of one request.
const maxMarks = 8

// routerRequest is what the product's router is asked for a request of the trace. The chain
// is the trace's own, so it has no room to append to.
func routerRequest(r *trace.Request) *query.Request {
	phase := cbr.Bootstrap
	if r.FollowUp {
		phase = cbr.FollowUp
	}
	return &query.Request{
		Model: model, Phase: phase, Chain: slices.Clip(r.Names), Marks: marksOf(r.Marks, unitBytes),
		Bytes: int64(r.PromptTokens) * trace.BytesPerToken,
	}
}

// sessionOf is the session that the proxy would find: an agent's by its headers, a long
// conversation's by its opening.
func sessionOf(j *job) query.Session {
	r := j.request
	if r.Agent != 0 {
		return query.Session{Key: sessions.Key(r.Agent), Parent: sessions.Key(r.Parent), Agent: true}
	}
	openingBytes := 0
	if opening := j.opening(); opening != nil {
		openingBytes = opening.PromptTokens * trace.BytesPerToken
	}
	return query.Session{Key: router.UnnamedSessionKey(j.conversation, r.Names, openingBytes, unitBytes)}
}

// openingsOf returns, for each request of a session, the one that ends with its conversation's first message.
func openingsOf(requests []trace.Request) []*trace.Request {
	openings := make([]*trace.Request, len(requests))
	for i := range requests {
		r := &requests[i]
		openings[i] = r
		if r.After >= 0 && continues(r, &requests[r.After]) {
			openings[i] = openings[r.After]
		}
	}
	return openings
}

// continues reports whether r is a later turn of before's conversation.
func continues(r, before *trace.Request) bool {
	n := len(before.Names)
	extends := n > 0 && n <= len(r.Names) && r.Names[n-1] == before.Names[n-1]
	return r.Agent == before.Agent && (r.FollowUp || extends)
}

// opening returns the first request of j's conversation. It is nil in a trace of single requests that
// knows no messages.
func (j *job) opening() *trace.Request {
	if len(j.session.Requests) == 1 && j.request.Marks == nil {
		return nil
	}
	return j.session.openings[j.index]
}

// conversationOf names a conversation by its tenant and its first message, so that two with the same
// beginning have one name. Where the trace does not show that message, a long prompt's beginning stands for it.
func conversationOf(j *job, t Tenant) sessions.Key {
	const longUnits = query.MinSessionBytes / unitBytes
	name := j.session.number
	switch opening := j.opening(); {
	case opening == nil && len(j.request.Names) >= longUnits:
		name = j.request.Names[longUnits-1]
	case opening == nil:
	case len(opening.Marks) > 0:
		name = opening.Marks[len(opening.Marks)-1].Name
	case len(opening.Names) > 0:
		name = ring.Mix(opening.Names[len(opening.Names)-1]) + uint64(opening.PromptTokens)
	}
	return sessions.Key(ring.Mix(name ^ uint64(sessions.NameKey(t.Name))))
}

// model is the one model that is served.
const model = "m"

// marksOf are the last marks of a request, without those at a block's end, where
// the product sets none.
func marksOf(marks []trace.Mark, blockSize int) []chain.Mark {
	var list []chain.Mark
	for _, m := range marks {
		if bytes := m.Tokens * trace.BytesPerToken; bytes%blockSize != 0 {
			list = append(list, chain.Mark{Bytes: int64(bytes), Hash: m.Name})
		}
	}
	return list[max(len(list)-maxMarks, 0):]
}

// A split request runs as vLLM's pull does: the prefill engine computes the prompt and one
// token, the gateway then sends the request to the decode engine, and that loads what it lacks.
// Transfers into one engine share its link, one after the other. The prefill engine does not
// pin its blocks for that time.

// handshake is what a transfer takes beyond its bytes.
const handshake = 2 * time.Millisecond

// maxPrefillLeg is the time after which the proxy has the decode engine compute the prompt again, since the prefill engine may soon free
// its blocks. It is two thirds of the 30 s for which the proxy by default expects vLLM to keep them.
const maxPrefillLeg = 20 * time.Second

// setRole makes the first prefillEngines backends prefill engines, and the others their partners.
func setRole(b *fleet.Backend, number, prefillEngines int) {
	transfer := fleet.Transfer{Group: "simulated"}
	switch {
	case number < prefillEngines:
		b.SetRole(fleet.RolePrefill, transfer)
	case prefillEngines > 0:
		b.SetRole(fleet.RoleDecode, transfer)
	}
}

// firstEngine is the engine that a routed request goes to first.
func (s *simulation) firstEngine(j *job) int {
	t, _ := j.ticket.(*ticket.Ticket)
	if t == nil || t.Prefill == nil {
		return j.backend
	}
	j.split, j.prefilling = true, true
	s.figures.split++
	return int(t.Prefill.Backend.Number) // its number, since runs with roles remove no backend
}

// handOver follows the prefill engine's answer. It ends the reservation there, and submits the request to the decode engine once the tokens
// that this one lacks have been transferred.
func (s *simulation) handOver(j *job) {
	s.later(j, hop, func() {
		t := j.ticket.(*ticket.Ticket).Prefill
		t.Begin()
		t.Observe(int64(j.request.PromptTokens), int64(j.cached))
		t.Close()
		if nodes, ok := s.gate.(*productCluster); ok {
			nodes.settle(j)
		}
		j.prefilling = false
		if s.loop.now-j.arrived > maxPrefillLeg {
			j.split = false
			s.later(j, hop, func() { s.engines.submit(j.backend, j) })
			return
		}
		v, c := s.engines.servers[j.backend], &s.cfg.Router.Split
		tokens := j.request.PromptTokens - v.Cached(j.request.Names)*trace.UnitTokens
		transfer := time.Duration(float64(tokens) * c.TokenBytes / c.TransferRate * float64(time.Second))
		v.linkFree = max(v.linkFree, s.loop.now+hop+handshake) + transfer
		s.later(j, v.linkFree-s.loop.now, func() { s.engines.submit(j.backend, j) })
	})
}

// gateway is the system under test as the simulation sees it: all its nodes, be
// they the product's or a rival's. The simulation brings requests to it and tells
// it what comes of them. All calls come from the loop, at its virtual time.
//
// For a request the simulation calls route, which passes the chosen backend to decided, at once or later, with a value that comes
// back as j.ticket. begin follows at the first token, if there is one, and end once for each decision.
//
// Of a backend it tells that it is unreachable (lost), up again with an empty cache (back), or taken out of the configuration or
// put back (removed, added). killed and started are about nodes.
type gateway interface {
	// route chooses a backend for j, which is at node j.node and has failed on
	// j.tried. It calls decided once, in the loop, now or later in virtual time,
	// with the backend's number (none if no backend is left to try) and with what
	// begin and end will find in j.ticket. It leaves j alone: if its node is killed
	// meanwhile, the request goes elsewhere and this decision is not heard.
	route(j *job, decided decided)
	// begin: the first token has come.
	begin(j *job)
	// end: answered whole, failed, or abandoned; after begin or without, and once
	// for each decision.
	end(j *job)

	// lost: connections to the backend break or are refused.
	lost(backend int)
	// back: it answers again, with an empty cache.
	back(backend int)
	// removed: the operator takes it out of the configuration.
	removed(backend int)
	// added: the operator puts it in again, as a new one.
	added(backend int)

	// killed: a node is gone, with all that it knew. The requests on it are ended
	// next, and that they end is nothing it could tell anybody.
	killed(node int)
	// started: it is there again, and takes requests from when it says so.
	started(node int, ready func())

	// report fills in what the gateway alone can know.
	report(r *Result)
	// close ends what still waits; nothing else is called after it.
	close()
}

// decided takes a decision.
type decided func(backend int, ticket any)

// none stands for a backend where there is none.
const none = -1
