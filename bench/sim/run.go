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

// Run replays a trace in virtual time. It stops early only if ctx ends.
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
	events  *events // nil without KV events
	clients *clients
	gate    gateway
	figures figures
	queue   *queue     // nil without Config.MaxActive
	held    *heldTurns // nil without session admission
	// starting marks the nodes that were started and are not ready yet.
	starting []bool

	tierOwner *engine.Engine // the engine that created the shared tier; nil without one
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

// play runs the simulation until every request has ended, and then closes the gateway.
func (s *simulation) play(ctx context.Context) error {
	defer s.gate.close()
	return s.playOpen(ctx)
}

// playOpen is like play, but leaves the gateway open.
func (s *simulation) playOpen(ctx context.Context) error {
	s.loop.every(sampleInterval, s.figures.sample)
	s.disturb()
	s.clients.begin()
	if err := s.loop.run(ctx, func() bool { return s.clients.left == 0 }); err != nil {
		return fmt.Errorf("simulate %s: %w at %v of virtual time, %d requests left", s.cfg.Policy, err, s.loop.now, s.clients.left)
	}
	return nil
}

// Each kind of random choice has its own source, so that an extra draw in one place changes nothing
// in another.
const (
	chanceClients = iota
	chanceRivals
	chanceNetwork
	chanceNodes // the first of the nodes' sources, one per node
)

func (s *simulation) newRand(concern int) *rand.Rand {
	return rand.New(rand.NewPCG(s.cfg.Seed, uint64(concern)))
}

// job is one request of the trace in flight: from its client to a node, to an engine, and back.
type job struct {
	// units is the capacity that the request holds for its tenant in the queue. It is unrelated to
	// the units of a trace. enqueued is when it reached that queue.
	units    int
	enqueued time.Time
	request  *trace.Request
	session  *session
	index    int    // in the session
	number   uint64 // in the order of sending, unique
	// conversation is the key that the proxy would derive from the tenant and the first message.
	conversation sessions.Key
	timeout      Timeout
	gaveUp       int // how often its client has timed out
	holds        int // how often session admission has queued it
	// sentAt is when the client sent its latest attempt. A gateway sees each attempt as a new
	// request, with a deadline of its own.
	sentAt time.Duration
	// waiter is its entry in a queue of the product, nil unless it has waited there. heldSince is
	// when its wait for a place began.
	waiter    *admission.Waiter
	heldSince time.Duration

	node    int // where it was sent last
	backend int // where that node sent it; none until then
	tried   []int
	ticket  any // the gateway's handle for the current routing decision
	place   *place.Place
	id      uint64

	// leg counts how often the request has changed course, by being resent, routed or ended. An
	// event that simulation.later has scheduled is dropped if leg has changed since, so j.leg++
	// cancels all such events. It is unrelated to the legs of a disaggregated request.
	leg        int
	reserved   bool // the gateway has routed it, and has not been notified of its end
	begun      bool // the gateway has seen the first token
	answered   bool // the gateway has seen the complete response
	split      bool // a prefill engine computes its prompt
	prefilling bool // the prefill engine has not responded yet
	failed     bool // it will get no response, or no more of it

	sent       time.Duration // when it was first sent
	arrived    time.Duration // when it first arrived at a gateway
	ttft       time.Duration // from arrived until the gateway saw the first token
	firstToken time.Duration // when the engine generated the first token
	tokens     int           // output tokens that the engine has reported after the first
	cached     int           // prompt tokens that the engine had cached
	reported   int           // the cached tokens that the response reports; -1 if it omits them
	loaded     int           // prompt tokens that came from a CPU tier
}

// closePlace ends the request's use of its session's cache reservation, if it has one.
func (j *job) closePlace() {
	j.place.Close(j.answered)
	j.place = nil
}

// hop is the one-way time between client and gateway, and between gateway and engine. It covers a
// data centre network and the processing at both ends.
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

// arrive handles a request's arrival at its node, which may be down and refuse the connection.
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

// refused and the following methods handle a request's events at the time at which they occur in
// the engine. The gateway learns of them one hop later, and the client two.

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

// begin passes the first byte of a response to the gateway, and on to the client.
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

// end notifies the gateway that a request has ended, if the gateway has a reservation for it.
func (s *simulation) end(j *job) {
	if j.reserved {
		j.reserved = false
		s.gate.end(j)
		j.ticket = nil
	}
}

// broken handles a connection to an engine that broke or was refused. If no byte has reached the
// client yet, another backend is tried.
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

// orphaned handles a request whose node was killed. Its client resends it, unless it has received
// part of the response.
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

// fail reports to the client that it will get no response, or no more of it.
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

// unitBytes is the number of canonical (CBR) bytes that one unit of the trace stands for.
const unitBytes = trace.UnitTokens * trace.BytesPerToken

// maxMarks is the number of marks (hashes at message ends) that the product's hasher keeps per
// request.
const maxMarks = 8

// routerRequest builds the router's query for a request of the trace. The chain aliases the trace's
// slice, so it is clipped to make appending safe.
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

// sessionOf returns the session that the proxy would detect: an agent's from its headers, and a
// long conversation's from its first request.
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

// openingsOf returns, for each request of a session, the one that ends with its conversation's
// first message.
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

// opening returns the first request of j's conversation. It is nil in a trace of single requests
// without message boundaries.
func (j *job) opening() *trace.Request {
	if len(j.session.Requests) == 1 && j.request.Marks == nil {
		return nil
	}
	return j.session.openings[j.index]
}

// conversationOf derives a conversation's key from its tenant and its first message, so two
// conversations with the same beginning share a key. If the trace does not show that message, the
// beginning of a long prompt is used instead.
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

// marksOf returns the last marks of a request. It omits those on a block boundary, where the
// product sets none.
func marksOf(marks []trace.Mark, blockSize int) []chain.Mark {
	var list []chain.Mark
	for _, m := range marks {
		if bytes := m.Tokens * trace.BytesPerToken; bytes%blockSize != 0 {
			list = append(list, chain.Mark{Bytes: int64(bytes), Hash: m.Name})
		}
	}
	return list[max(len(list)-maxMarks, 0):]
}

// Disaggregated prefill is simulated as in vLLM's pull mode. The prefill engine computes the prompt
// and one token. The gateway then sends the request to the decode engine, which loads the KV cache
// that it lacks. Transfers into one engine share its link, and run one after the other. The prefill
// engine does not pin its blocks during that time.

// handshake is the fixed time of a KV transfer.
const handshake = 2 * time.Millisecond

// maxPrefillLeg is the time after which the proxy has the decode engine compute the prompt again,
// since the prefill engine may soon free its blocks. It is two thirds of the 30 s for which the
// proxy by default expects vLLM to keep them.
const maxPrefillLeg = 20 * time.Second

// setRole makes the first prefillEngines backends prefill engines, and the others decode engines.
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
	return int(t.Prefill.Backend.Number) // the backend number equals the index, since runs with roles remove no backend
}

// handOver handles the prefill engine's response. It ends the reservation there, and submits the
// request to the decode engine once the tokens that the decode engine lacks have been transferred.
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

// gateway is the system under test: all nodes of the product or of a rival. The simulation passes
// requests to it and reports their outcomes. All calls come from the loop, in virtual time.
//
// For a request the simulation calls route, which passes the chosen backend to decided, at once or
// later, with a value that comes back as j.ticket. begin follows at the first token, if there is
// one, and end once for each decision.
//
// For a backend, the simulation reports that it is unreachable (lost), up again with an empty cache
// (back), or removed from or added to the configuration (removed, added). killed and started are
// about nodes.
type gateway interface {
	// route chooses a backend for j, which is at node j.node and has already failed on j.tried. It
	// calls decided once, from the loop, now or later in virtual time. It passes the backend's
	// number (none if no backend is left to try) and the value that begin and end will find in
	// j.ticket. It does not modify j: if the node is killed meanwhile, the request goes elsewhere
	// and this decision is ignored.
	route(j *job, decided decided)
	// begin reports the first token of j.
	begin(j *job)
	// end reports that j has completed, failed or been abandoned. It is called once for each
	// decision, whether or not begin was.
	end(j *job)

	// lost reports that connections to the backend break or are refused.
	lost(backend int)
	// back reports that the backend is up again, with an empty cache.
	back(backend int)
	// removed reports that the operator has removed the backend from the configuration.
	removed(backend int)
	// added reports that the operator has added the backend again, as a new one.
	added(backend int)

	// killed reports that a node has died and lost its state. Its requests are ended next, but the
	// node can't report their ends to any peer.
	killed(node int)
	// started restarts a node, which calls ready when it accepts requests.
	started(node int, ready func())

	// report fills in what the gateway alone can know.
	report(r *Result)
	// close ends everything that still waits. No other method is called after it.
	close()
}

// decided is the callback that receives a routing decision.
type decided func(backend int, ticket any)

// none is the backend or node number that means "none".
const none = -1
