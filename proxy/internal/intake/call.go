package intake

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/waitlist"
	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/setup"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/observe"
	"kvca/router"
)

// Service holds what all calls of a node share. It is safe for concurrent use.
type Service struct {
	// Sockets are the node's WebSockets.
	Sockets websocket.Set

	env       *setup.Env
	budget    bodyBudget
	bodyIDs   sync.Map // see ClaimBodyID; bounded by the calls in flight
	openCalls atomic.Int64
}

// NewService returns a service whose calls hold at most budgetBytes of bodies together.
func NewService(e *setup.Env, budgetBytes int64) *Service {
	return &Service{env: e, budget: bodyBudget{limit: budgetBytes}}
}

// InFlight is the number of open calls, without dry runs.
func (s *Service) InFlight() int64 { return s.openCalls.Load() }

// BodyBytes is how much of the body budget is in use.
func (s *Service) BodyBytes() int64 { return s.budget.used.Load() }

// Arrival is a request as a door hands it over.
type Arrival struct {
	Request *http.Request
	// ResponseHeader takes the headers that the gateway adds to the response.
	ResponseHeader http.Header
	// Upload bounds the reads of the request's body.
	Upload ReadDeadline
	// DryRun asks only for an explanation of the request.
	DryRun bool
}

// Call is one HTTP request, whichever models and backends serve it. It belongs to the goroutine that serves the request.
type Call struct {
	Env *setup.Env
	// Config is the configuration that was in force when the request arrived.
	Config *setup.ActiveConfig
	// DryRun says that the request is only explained: its door names the tenant, and nothing is booked, learned or recorded.
	DryRun bool

	Client Client
	Caller Caller
	Body   Body
	// OutOfReach tells the backends that a data plane can't send the request to. It is nil where the gateway sends the request.
	// A call with this function gets one attempt, and is never split.
	OutOfReach func(*router.Backend) bool

	// Record is what all reports on the request read. Every stage adds to it.
	Record Record
	// Span is nil without traces.
	Span observe.Span
	// Account counts the request as open or waiting for its tenant.
	Account accounting.Entry
	Aborts  AbortCursor

	Service *Service

	heldID        string // see ClaimBodyID
	hasSocketSlot bool   // the call counts toward Config.MaxSockets
}

// AbortCursor is how far a call has read the node's list of abort commands.
type AbortCursor struct {
	// Seen is the number of the last command that does not concern the call.
	Seen uint64
	// Aborted says that a later command has ended the call.
	Aborted bool
}

// Open begins a call in a zero value, which must not be copied afterwards. The caller must close the call.
func (call *Call) Open(s *Service, cfg *setup.ActiveConfig, a Arrival) {
	call.Service = s
	call.Env = s.env
	call.Config = cfg
	call.DryRun = a.DryRun
	call.Client = Client{Request: a.Request, Header: a.ResponseHeader, upload: a.Upload, record: &call.Record}
	call.Client.open(cfg)
	call.Body.budget = &s.budget
	call.Aborts.Seen = s.env.Aborts.Last()
	call.Record.Record = observe.Record{Began: time.Now(), PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	if call.DryRun {
		return
	}
	s.openCalls.Add(1)
	if s.env.Tracer != nil {
		call.Span = s.env.Tracer.Start(a.Request, call.Record.Began)
	}
}

// CheckAccess makes the checks that need no body: path, method, key and origin. The error is an *apierror.Error.
func (call *Call) CheckAccess() error {
	c := &call.Client
	if err := c.checkRequest(call.Env.Pool); err != nil {
		return err
	}
	if err := c.checkOperator(); err != nil {
		return err
	}
	if err := call.Caller.authenticate(c, call.Env.CurrentTenants()); err != nil {
		return err
	}
	return c.checkOrigin(call.Caller.HasKey)
}

// ReadFilteredBody reads the body, and makes it what backends are to get. The errors are an *apierror.Error and ErrClientGone.
func (call *Call) ReadFilteredBody() error {
	if err := call.ReadBody(); err != nil {
		return err
	}
	return call.filterBody()
}

// Accept ends the checks of a request that is to be routed: its header becomes the one for backends, and the request counts as
// open for its tenant and the record's model. defaultClass is that of a client without a tenant.
func (call *Call) Accept(defaultClass int) {
	call.Caller.PrepareHeader(&call.Client)
	call.Env.Pool.MarkPassed(call.Client.Request.Header)
	call.Record.IsFlex = call.Caller.IsFlex
	class := defaultClass
	if call.Caller.IsFlex {
		class = waitlist.FlexClass
	} else if t := call.Caller.Tenant; t != nil {
		class = t.Class
	}
	call.Env.Accounts.Open(&call.Account, call.Caller.Name(), call.Record.Model, class)
}

// AcquireSocketSlot counts a WebSocket toward Config.MaxSockets. It runs before the queue and the backend,
// so that concurrent handshakes stay within the bound, and none waits in vain.
func (call *Call) AcquireSocketSlot() error {
	if !call.Client.Endpoint.Socket {
		return nil
	}
	most := call.Config.MaxSockets - int(call.Headroom()*float64(call.Config.MaxSockets))
	if call.hasSocketSlot = call.Service.Sockets.AcquireSlot(most); !call.hasSocketSlot {
		return apierror.Unavailable("gateway_busy", "The gateway is at its limit of open WebSockets. Try again shortly.")
	}
	return nil
}

// ReleaseSocketSlot undoes AcquireSocketSlot. A second call does nothing.
func (call *Call) ReleaseSocketSlot() {
	if call.hasSocketSlot {
		call.hasSocketSlot = false
		call.Service.Sockets.ReleaseSlot()
	}
}

// Close gives back all that the call holds, and completes its record. The steps are deferred, so that a panic in one step
// skips no other.
func (call *Call) Close() {
	defer call.completeRecord()
	if !call.DryRun {
		defer call.Service.openCalls.Add(-1)
	}
	defer call.Account.Close()
	defer call.Body.Release()
	defer call.releaseBodyID()
	defer call.ReleaseSocketSlot()
	defer call.Caller.Permit.Close()
	call.Caller.Permit.SettleTokens(call.Record.usedTokens())
}
