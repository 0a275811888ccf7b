package proxy

import (
	"context"
	"log/slog"
	"net/http"
	"runtime/debug"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/kvlookup"
	"kvca/proxy/observe"
	"kvca/router"
)

// exchange takes one request through its stages. Each stage has its own type; the exchange orders
// them and owns what they reserve. It belongs to the goroutine that serves the request, and end
// releases everything, whatever happens there.
type exchange struct {
	p   *Proxy
	cfg *activeConfig

	client  client // the HTTP request and its response
	caller  caller // the tenant and its rights
	body    requestBody
	routing routing // the model, the prompt's chain and the candidates

	queuePool     string          // the pool in whose queue it waited
	hasSocketSlot bool            // it counts toward Config.MaxSockets
	query         *kvlookup.Query // nil unless the KV index was asked
	ticket        *router.Ticket  // of the last attempt

	begun bool // the router knows that the backend has begun its answer

	span   observe.Span   // nil without traces
	result observe.Record // times and counts so far
}

// newExchange connects the stages of a request. It reserves nothing.
func (p *Proxy) newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	x := &exchange{p: p, cfg: p.config(), body: requestBody{budget: &p.budget}}
	x.client = client{cfg: x.cfg, w: w, r: r}
	x.routing = routing{
		client: &x.client, body: &x.body, blockSize: p.router.BlockSize(),
		models: modelResolver{pool: p.pool, cfg: x.cfg, caller: &x.caller},
	}
	x.result = observe.Record{Began: time.Now(), PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	return x
}

// ServeHTTP serves one request of a client.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.inFlight.Add(1)
	x := p.newExchange(w, r)
	if p.services.Tracer != nil {
		x.span = p.services.Tracer.Start(r, x.result.Began)
	}
	defer x.end()
	if err := x.serve(); err != nil {
		x.client.fail(err)
	}
}

// serve runs the stages. It returns nil once the client has an answer.
func (x *exchange) serve() error {
	c := &x.client
	if c.open(); c.handleCORS() {
		return nil
	}
	if err := c.checkRequest(x.p.pool); err != nil {
		return err
	}
	if err := c.checkOperator(); err != nil {
		return err
	}
	if err := x.caller.authenticate(c, x.p.services.Tenants); err != nil {
		return err
	}
	if err := c.checkOrigin(x.caller.hasKey); err != nil {
		return err
	}
	if c.endpoint.local != nil {
		return c.endpoint.local(x)
	}
	if err := runStages(x.readBody, x.filterBody, x.identify, x.checkLimits); err != nil {
		return err
	}
	if x.unloadsModel() {
		return x.unloadModel()
	}
	x.p.prefixChanges.observe(&x.routing)
	x.routing.releaseParser()
	return x.forwardAsDemand()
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

// end releases all that the request holds. It is deferred, so it also runs after a panic.
func (x *exchange) end() {
	fault := recover()
	x.client.keepalive.stop()
	if x.ticket != nil {
		x.ticket.Close()
	}
	x.notifyQueue()
	x.releaseSocketSlot()
	x.caller.permit.Close()
	if fault != nil {
		x.handlePanic(fault)
	}
	x.releaseBuffers()
	x.p.inFlight.Add(-1)
	x.publishRecord()
	if x.client.aborted {
		panic(http.ErrAbortHandler) // net/http cuts the connection and logs nothing
	}
}

// releaseBuffers returns the request's memory to its pools.
func (x *exchange) releaseBuffers() {
	x.routing.releaseChain()
	x.body.release()
	x.closeQuery()
}

// handlePanic answers for a fault in the gateway's own code.
func (x *exchange) handlePanic(fault any) {
	x.p.metrics.panics.Inc()
	x.p.services.Logger.Error("request panicked", "fault", fault, "request_id", x.client.id, "stack", string(debug.Stack()))
	if x.client.started {
		x.client.aborted = true
		return
	}
	x.client.fail(&apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The gateway failed on this request; it has been logged. Request id: " + x.client.id + "."})
}

// publishRecord reports the finished request to metrics, the trace, observers and the debug log.
func (x *exchange) publishRecord() {
	r := x.finalRecord()
	x.p.metrics.request(r)
	if x.span != nil {
		x.span.End(r)
	}
	for _, o := range x.p.services.Observers {
		o.Ended(r)
	}
	log := x.p.services.Logger
	if !log.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	attrs := []slog.Attr{
		slog.String("request_id", r.ID), slog.String("endpoint", r.Endpoint), slog.String("model", r.Model),
		slog.Int("status", r.Status), slog.Duration("duration", r.Duration), slog.Duration("first_byte", r.FirstByte),
	}
	if r.Decision != nil {
		attrs = append(attrs, slog.Any("decision", r.Decision))
	}
	log.LogAttrs(context.Background(), slog.LevelDebug, "request", attrs...)
}

// finalRecord completes the record. It returns a copy, since observers may keep it.
func (x *exchange) finalRecord() *observe.Record {
	r, c, parsed := x.result, &x.client, &x.routing.parsed
	r.ID, r.Method, r.Status, r.Code = c.id, c.r.Method, c.status, c.code
	r.Endpoint, r.Model, r.Duration = "other", parsed.Model, time.Since(r.Began)
	if len(x.p.services.Observers) > 0 {
		r.Client = x.cfg.clientAddress(c.r)
	}
	if c.endpoint != nil {
		r.Endpoint = c.endpoint.path
	}
	if parsed.ClientModel != parsed.Model {
		r.Alias = parsed.ClientModel
	}
	r.Tenant = x.caller.name()
	if x.span != nil {
		r.Trace = x.span.TraceID()
	}
	if x.ticket != nil {
		r.Decision = &x.ticket.Decision
	}
	return &r
}
