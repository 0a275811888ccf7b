package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/rank"
	"kvca/proxy/internal/trial"
	"kvca/proxy/internal/turn"
	"kvca/proxy/kvlookup"
	"kvca/proxy/observe"
	"kvca/router"
)

// admission is the path of a request, whichever door it came by: admit, takeTurn, the
// observations of learn.go, and close. It sends nothing to the client. It belongs to the goroutine that
// serves the request, and owns all that the stages reserve: see release.go.
type admission struct {
	p   *Proxy
	cfg *activeConfig
	// dryRun says that the request is only explained: its door names the tenant, and nothing is booked,
	// learned or recorded.
	dryRun bool

	client  client // the request, and the headers of its response
	caller  caller // the tenant and its rights
	body    requestBody
	routing routing // the model, the prompt's chain and the candidates

	demands      [2]*backend.Demand // see beginDemand
	work         backend.Work       // of the last attempt
	end          attempt.End        // of the last attempt
	sentAt       time.Time          // of the last attempt
	writingSince trial.LoadReading  // see countForTrial
	refusals     refusalState
	turn         turn.Turn // that goes with the ticket
	abort        abortState
	query        *kvlookup.Query // nil unless the KV index was asked
	ticket       *router.Ticket  // of the last attempt
	holdsTicket  bool            // releaseTicket is due
	job          *backgroundJob  // nil unless the ticket may outlast the request
	begun        bool            // the router knows that the backend has begun its answer
	// unknownSource says that the answer is not that of the ticket's backend, so it teaches nothing
	// about a backend.
	unknownSource bool
	answeredEmpty bool // its whole answer had no text

	heldID        string // see claimBodyID
	hasSocketSlot bool   // it counts toward Config.MaxSockets

	entry  accounting.Entry
	span   observe.Span   // nil without traces
	result observe.Record // times and counts so far
}

// localReply is a whole answer that the gateway gives itself.
type localReply struct {
	Status int
	Header http.Header
	Body   []byte
}

// open connects the stages of a request. serve must follow.
func (x *admission) open(p *Proxy, c client) {
	x.p, x.cfg = p, p.config()
	x.client = c
	x.client.open(x.cfg)
	x.body.budget = &p.budget
	x.abort.seen = p.aborts.Last()
	x.routing = routing{
		client: &x.client, body: &x.body, turns: p.turns, blockSize: p.router.BlockSize(),
		models: modelResolver{pool: p.pool, cfg: x.cfg, client: &x.client, caller: &x.caller, excluded: &x.routing.exclusions},
	}
	x.result = observe.Record{Began: time.Now(), PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	if x.dryRun {
		return
	}
	p.inFlight.Add(1)
	if p.services.Tracer != nil {
		x.span = p.services.Tracer.Start(c.r, x.result.Began)
	}
}

// admit checks the request, reads it, and books it against its tenant's limits. Without a reply and an
// error, the request is to be routed.
func (x *admission) admit() (*localReply, error) {
	c := &x.client
	if preflight := c.handleCORS(); preflight != nil {
		return preflight, nil
	}
	if err := x.checkAccess(); err != nil {
		return nil, err
	}
	if c.endpoint.local != nil {
		return c.endpoint.local(x)
	}
	if err := runStages(x.readPrompt, x.checkLimits); err != nil {
		return nil, err
	}
	if x.unloadsModel() {
		return x.unloadModel()
	}
	x.p.prefixChanges.observe(&x.routing)
	x.routing.releaseParser()
	x.caller.prepareHeader(c)
	x.p.pool.MarkPassed(c.r.Header)
	x.beginDemand()
	x.p.accounts.Open(&x.entry, x.caller.name(), x.routing.parsed.Model)
	return nil, nil
}

// checkAccess makes the checks that need no body.
func (x *admission) checkAccess() error {
	c := &x.client
	if err := c.checkRequest(x.p.pool); err != nil {
		return err
	}
	if err := c.checkOperator(); err != nil {
		return err
	}
	if err := x.caller.authenticate(c, x.p.services.Tenants); err != nil {
		return err
	}
	return c.checkOrigin(x.caller.hasKey)
}

// readPrompt finds the model, the chain and the candidates of the body as backends will get it.
func (x *admission) readPrompt() error { return runStages(x.readBody, x.filterBody, x.identify) }

// beginAttempt returns the request as the ticket's backend b is to get it. The error is an
// *apierror.Error.
func (x *admission) beginAttempt(b *backend.Backend) (out attempt.Request, err error) {
	x.countAttempt()
	out = attempt.Request{Header: x.attemptHeader(b), Body: x.body.data}
	if b.Guarded() {
		if out, err = x.caller.guardTransfers(&x.client, out); err != nil {
			return out, err
		}
	}
	if out.Body, err = x.withBodyPriority(out.Body, b); err != nil {
		return out, err
	}
	x.query.SetBackend(b)
	out = rank.Attempt{Ticket: x.ticket, Backend: b, Routing: &x.routing.request, Path: x.client.endpoint.path}.Name(out)
	return out, x.body.bookVariant(out.Body)
}

// releaseRequest releases the body, and the chain if it has been learned, since a stream may last for
// minutes. No attempt may follow.
func (x *admission) releaseRequest() {
	x.body.release()
	x.releaseSpentChain()
}

// releaseSpentChain releases the chain if it has been learned. No attempt may follow.
func (x *admission) releaseSpentChain() {
	if x.ticket.Spent() {
		x.routing.releaseChain()
	}
}

// runStages stops at the first error.
func runStages(stages ...func() error) error {
	for _, stage := range stages {
		if err := stage(); err != nil {
			return err
		}
	}
	return nil
}
