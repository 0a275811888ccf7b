package proxy

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/observe"
	"kvca/router"
)

// intakeService holds what all calls of a node share. It is safe for concurrent use.
type intakeService struct {
	// sockets are the node's WebSockets.
	sockets websocket.Set

	env       *env
	budget    bodyBudget
	bodyIDs   sync.Map // see claimBodyID; bounded by the calls in flight
	openCalls atomic.Int64
}

// newIntakeService returns a service whose calls hold at most budgetBytes of bodies together.
func newIntakeService(e *env, budgetBytes int64) *intakeService {
	return &intakeService{env: e, budget: bodyBudget{limit: budgetBytes}}
}

// inFlight is the number of open calls, without dry runs.
func (s *intakeService) inFlight() int64 { return s.openCalls.Load() }

// bodyBytes is how much of the body budget is in use.
func (s *intakeService) bodyBytes() int64 { return s.budget.used.Load() }

// arrival is a request as a door hands it over.
type arrival struct {
	request *http.Request
	// responseHeader takes the headers that the gateway adds to the response.
	responseHeader http.Header
	// upload bounds the reads of the request's body.
	upload readDeadline
	// dryRun asks only for an explanation of the request.
	dryRun bool
}

// call is one HTTP request, whichever models and backends serve it. It belongs to the goroutine that serves the request.
type call struct {
	env *env
	// cfg is the configuration that was in force when the request arrived.
	cfg *activeConfig
	// dryRun says that the request is only explained: its door names the tenant, and nothing is booked, learned or recorded.
	dryRun bool

	client client
	caller caller
	body   requestBody
	// outOfReach tells the backends that a data plane can't send the request to. It is nil where the gateway sends the request.
	outOfReach func(*router.Backend) bool

	// record is what all reports on the request read. Every stage adds to it.
	record record
	// span is nil without traces.
	span observe.Span
	// account counts the request as open or waiting for its tenant.
	account accounting.Entry
	aborts  abortCursor

	service       *intakeService
	heldID        string // see claimBodyID
	hasSocketSlot bool   // the call counts toward Config.MaxSockets
}

// abortCursor is how far a call has read the node's list of abort commands.
type abortCursor struct {
	// seen is the number of the last command that does not concern the call.
	seen uint64
	// aborted says that a later command has ended the call.
	aborted bool
}

// open begins a call in a zero value, which must not be copied afterwards. The caller must close the call.
func (call *call) open(s *intakeService, cfg *activeConfig, a arrival) {
	call.service = s
	call.env = s.env
	call.cfg = cfg
	call.dryRun = a.dryRun
	call.client = client{r: a.request, header: a.responseHeader, upload: a.upload, record: &call.record}
	call.client.open(cfg)
	call.body.budget = &s.budget
	call.aborts.seen = s.env.aborts.Last()
	call.record.Record = observe.Record{Began: time.Now(), PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	if call.dryRun {
		return
	}
	s.openCalls.Add(1)
	if s.env.Tracer != nil {
		call.span = s.env.Tracer.Start(a.request, call.record.Began)
	}
}

// checkAccess makes the checks that need no body: path, method, key and origin. The error is an *apierror.Error.
func (call *call) checkAccess() error {
	c := &call.client
	if err := c.checkRequest(call.env.Pool); err != nil {
		return err
	}
	if err := c.checkOperator(); err != nil {
		return err
	}
	if err := call.caller.authenticate(c, call.env.Tenants); err != nil {
		return err
	}
	return c.checkOrigin(call.caller.hasKey)
}

// readFilteredBody reads the body, and makes it what backends are to get. The errors are an *apierror.Error and errClientGone.
func (call *call) readFilteredBody() error {
	if err := call.readBody(); err != nil {
		return err
	}
	return call.filterBody()
}

// accept ends the checks of a request that is to be routed: its header becomes the one for backends, and the request counts as
// open for its tenant and the record's model.
func (call *call) accept() {
	call.caller.prepareHeader(&call.client)
	call.env.Pool.MarkPassed(call.client.r.Header)
	call.env.accounts.Open(&call.account, call.caller.name(), call.record.Model)
}

// acquireSocketSlot counts a WebSocket toward Config.MaxSockets. It runs before the queue and the backend,
// so that concurrent handshakes stay within the bound, and none waits in vain.
func (call *call) acquireSocketSlot() error {
	if !call.client.endpoint.socket {
		return nil
	}
	most := call.cfg.MaxSockets - int(call.headroom()*float64(call.cfg.MaxSockets))
	if call.hasSocketSlot = call.service.sockets.AcquireSlot(most); !call.hasSocketSlot {
		return apierror.Unavailable("gateway_busy", "The gateway is at its limit of open WebSockets. Try again shortly.")
	}
	return nil
}

// releaseSocketSlot undoes acquireSocketSlot. A second call does nothing.
func (call *call) releaseSocketSlot() {
	if call.hasSocketSlot {
		call.hasSocketSlot = false
		call.service.sockets.ReleaseSlot()
	}
}

// close gives back all that the call holds, and completes its record. The steps are deferred, so that a panic in one step
// skips no other.
func (call *call) close() {
	defer call.completeRecord()
	if !call.dryRun {
		defer call.service.openCalls.Add(-1)
	}
	defer call.account.Close()
	defer call.body.release()
	defer call.releaseBodyID()
	defer call.releaseSocketSlot()
	defer call.caller.permit.Close()
	call.caller.permit.Settle(call.record.charged)
}
