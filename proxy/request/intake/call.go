package intake

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"kvca/internal/headers"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/websocket"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
	"kvca/proxy/status/trial"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/router/queue/fairness"
	"kvca/router/queue/waitlist"
	"kvca/router/ticket"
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

// Arrival is a request as an entry point hands it over.
type Arrival struct {
	Request *http.Request
	// ResponseHeader receives the headers that the gateway adds to the response.
	ResponseHeader http.Header
	// Upload bounds the reads of the request's body.
	Upload ReadDeadline
	// DryRun asks only for an explanation of the request.
	DryRun bool
}

// Call is one HTTP request, whichever models and backends serve it. It belongs to the goroutine
// that serves the request.
type Call struct {
	Env *setup.Env
	// Config is the configuration that was in effect when the request arrived.
	Config *setup.ActiveConfig
	// DryRun says that the request is only explained: its entry point sets the tenant, and nothing
	// is reserved, learned or recorded.
	DryRun bool

	Client Client
	Caller Caller
	Body   Body
	// OutOfReach selects the backends that a data plane can't send the request to. It is nil where
	// the gateway sends the request. A call with this function gets one attempt, and is never
	// disaggregated.
	OutOfReach func(*fleet.Backend) bool

	// Record is what all reports on the request read. Every stage adds to it.
	Record Record
	// Span is nil without traces.
	Span observe.Span
	// Account counts the request as open or waiting for its tenant.
	Account accounting.Entry
	Aborts  AbortCursor

	Service *Service

	keyChanges      uint64 // Env.KeyChanges when the key was last found valid
	heldID          string // see ClaimBodyID
	hasSocketPermit bool   // the call counts toward Config.MaxSockets
}

// AbortCursor is how far a call has read the node's list of abort commands.
type AbortCursor struct {
	// Seen is the number of the last command that does not concern the call.
	Seen uint64
	// Aborted says that a later command has ended the call.
	Aborted bool
}

// Open initializes a zero call, which must not be copied afterwards. The caller must close the
// call.
func (call *Call) Open(s *Service, cfg *setup.ActiveConfig, a Arrival) {
	call.Service = s
	call.Env = s.env
	call.Config = cfg
	call.DryRun = a.DryRun
	call.Client = Client{Request: a.Request, Header: a.ResponseHeader, upload: a.Upload, record: &call.Record}
	call.Client.open(cfg)
	call.Body.budget = &s.budget
	call.Aborts.Seen = s.env.Aborts.Last()
	call.keyChanges = s.env.KeyChanges.Load()
	call.Record.Record = observe.Record{Began: time.Now(), PromptTokens: -1, CachedTokens: -1, OutputTokens: -1}
	if call.DryRun {
		return
	}
	s.openCalls.Add(1)
	if s.env.Tracer != nil {
		call.Span = s.env.Tracer.Start(a.Request, call.Record.Began)
	}
}

// CheckAccess makes the checks that need no body: path, method, key and origin. The error is an
// *apierror.Error.
func (call *Call) CheckAccess() error {
	c := &call.Client
	if err := c.checkRequest(call.Env.Pool); err != nil {
		return err
	}
	if err := c.checkOperator(); err != nil {
		return err
	}
	if refusal := call.Env.Refusal; refusal != nil {
		if code, message := refusal(c.Endpoint.Local == setup.NotLocal && !IsTrusted(c.Request)); code != "" {
			return apierror.Unavailable(code, message)
		}
	}
	if err := call.Caller.authenticate(c, call.Env); err != nil {
		return err
	}
	call.Caller.ownsFleet = call.Env.Roster().OwnsFleet(call.Caller.Tenant)
	return c.checkOrigin(&call.Caller)
}

// ReadFilteredBody reads the body, and edits it into what backends get. The errors are an
// *apierror.Error and ErrClientGone.
func (call *Call) ReadFilteredBody() error {
	if err := call.ReadBody(); err != nil {
		return err
	}
	return call.filterBody()
}

// Accept ends the checks of a request that is to be routed: its header becomes the one for
// backends, and the request counts as open for its tenant and the record's model. defaultClass is
// the priority class of a client without a tenant.
func (call *Call) Accept(defaultClass int) {
	call.Caller.PrepareHeader(&call.Client)
	if call.HasSalt() {
		// An engine that reads this header must not prefer it to the body's salt.
		delete(call.Client.Request.Header, saltHeader)
	}
	call.Env.Pool.MarkPassed(call.Client.Request.Header)
	call.Record.IsFlex = call.Caller.IsFlex
	class := defaultClass
	if call.Caller.IsFlex {
		class = waitlist.FlexClass
	} else if t := call.Caller.Tenant; t != nil {
		class = t.Class
	}
	call.Record.ID = call.Client.ID
	call.Record.Endpoint = call.Client.Endpoint.Path
	call.Account.Publish(&call.Record.Record)
	call.Env.Accounts.Open(&call.Account, call.Caller.Name(), call.Record.Model, class)
}

// ClientName is the request's tenant, or for an anonymous one the client's address. Circuit
// breakers distinguish clients by this name.
func (call *Call) ClientName() string {
	switch {
	case call.Caller.HasKey, call.Caller.isNamed:
		return call.Caller.Name()
	case len(call.Config.TrustedProxies) == 0:
		return remoteHost(call.Client.Request)
	}
	return call.Client.address().String()
}

// AcquireSocketPermit counts a WebSocket toward Config.MaxSockets. It runs before the queue and the
// backend, so that concurrent handshakes stay within the bound, and none waits in vain.
func (call *Call) AcquireSocketPermit() error {
	if !call.Client.Endpoint.Socket {
		return nil
	}
	most := call.Config.MaxSockets - int(call.Headroom()*float64(call.Config.MaxSockets))
	if call.hasSocketPermit = call.Service.Sockets.AcquirePermit(most); !call.hasSocketPermit {
		return apierror.Unavailable("gateway_busy", "The gateway is at its limit of open WebSockets. Try again shortly.")
	}
	return nil
}

// ReleaseSocketPermit undoes AcquireSocketPermit. A second call does nothing.
func (call *Call) ReleaseSocketPermit() {
	if call.hasSocketPermit {
		call.hasSocketPermit = false
		call.Service.Sockets.ReleasePermit()
	}
}

// Close releases everything that the call holds, and completes its record. The steps are deferred,
// so that a panic in one step skips no other.
func (call *Call) Close() {
	defer call.completeRecord()
	if !call.DryRun {
		defer call.Service.openCalls.Add(-1)
	}
	defer call.Account.Close()
	defer call.Body.Release()
	defer call.releaseBodyID()
	defer call.ReleaseSocketPermit()
	defer call.Caller.Permit.Close()
	call.Caller.Permit.SettleTokens(call.Record.usedTokens())
}

// Record is the only record of a request: its outcome, its times and its tokens. Limits, metrics,
// the access log, traces, findings and canary comparisons all read the record, and no other state
// of the request.
type Record struct {
	observe.Record
	// Work is what the request has asked of an engine. Background says that the engine responds
	// before it has done that work.
	Work       query.Work
	Background bool
	// NamedTimeout is the timeout that the client has specified. It is 0 if the client has
	// specified none, and without a queue.
	NamedTimeout time.Duration
	// Conversation is the hash by which canary comparisons distinguish conversations.
	Conversation uint64
	// InheritsSide says that an earlier turn has decided the request's side in a canary rollout,
	// and not that hash.
	InheritsSide bool
	// LostTokens is what a change of the conversation's tools or system text has cost in cached
	// tokens.
	LostTokens int64
	// OwnPrefix limits the cached tokens that the tenant may learn of. It is nil unless other
	// tenants share the backend's cache.
	OwnPrefix *ticket.OwnPrefix
	// WasCut says that the engine has truncated the prompt to fit its context.
	WasCut bool
	// SplitObstacle says what has kept the request from its model's prefill engines, such as "the
	// field n", or is "".
	SplitObstacle string

	// Backend got the last attempt. It is nil without an attempt, and if a data plane has used an
	// unknown backend.
	Backend *fleet.Backend
	// WritingSince is that backend's load at a stream's first token, or else when the request was
	// sent.
	WritingSince trial.LoadReading
	// Later gives a stream's time per token.
	Later tokentime.Later
	// Pace is the model's pace when the last attempt was sent. Choices is how many responses the
	// engine generates in parallel.
	Pace    ticket.Pace
	Choices int64
	// HadOutput says that the backend has begun a successful response, and Empty that the complete
	// response had no text.
	HadOutput, Empty bool
	// RepeatsToken says that the response was one token over and over, although the model was free
	// to end it.
	RepeatsToken bool
	// IsFlex is as in Caller, for a request that was accepted.
	IsFlex bool
	// Counted is the last attempt's part of its user's load.
	Counted fairness.Request
}

// LikelyCachedTokens is the engine's count of cached tokens, or else the router's match, or -1.
func (r *Record) LikelyCachedTokens() int64 {
	if d := r.Decision; r.CachedTokens < 0 && d != nil && d.ChainBlocks > 0 {
		return observe.MatchedTokens(r.PromptTokens, int64(d.MatchedBlocks), int64(d.ChainBlocks))
	}
	return r.CachedTokens
}

// usedTokens is the usage for the tenant's limits.
func (r *Record) usedTokens() tenant.Tokens {
	used := tenant.Tokens{Total: r.Tokens(), Cached: r.LikelyCachedTokens()}
	if r.OwnPrefix != nil { // the tenant can read its remaining limit
		used.Cached = min(used.Cached, r.OwnPrefix.Tokens(r.PromptTokens))
	}
	return used
}

// completeRecord adds the duration, and what the call knows about its client.
func (call *Call) completeRecord() {
	r, c := &call.Record, &call.Client
	r.ID = c.ID
	r.Method = c.Request.Method
	r.Tenant = call.Caller.Name()
	r.Duration = time.Since(r.Began)
	r.Endpoint = "other"
	if c.Endpoint != nil {
		r.Endpoint = c.Endpoint.Path
	}
	if len(call.Env.Observers) > 0 {
		r.Client = c.address()
	}
	if call.Span != nil {
		r.Trace = call.Span.TraceID()
	}
}

// RequestID is the client's own id if it is safe for a log line, else a new one.
func RequestID(h http.Header) (id string, own bool) {
	if ids := h["X-Request-Id"]; len(ids) == 1 && ValidRequestID(ids[0]) {
		return ids[0], true
	}
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:]), false
}

// ValidRequestID reports whether an id has 1 to 128 printable ASCII characters, and no space.
func ValidRequestID(id string) bool {
	if id == "" || len(id) > 128 {
		return false
	}
	for i := range len(id) {
		if id[i] <= ' ' || id[i] > '~' {
			return false
		}
	}
	return true
}

// ClaimBodyID reports whether the request is the only one of this node with that id in its body. It
// then holds the id until it ends.
func (call *Call) ClaimBodyID(id string) bool {
	if call.heldID != "" {
		return true
	}
	if _, taken := call.Service.bodyIDs.LoadOrStore(id, struct{}{}); taken {
		return false
	}
	call.heldID = id
	return true
}

// SetBodyPriority gives the body the tenant's priority, if b's engine reads no header for that. The
// error is a 400 for a body that could be read in several ways.
func (call *Call) SetBodyPriority(body *bodyfilter.Draft, b *backend.Backend) error {
	if !call.Config.EnginePriority || call.Caller.Tenant == nil || call.Caller.Trusted || b == nil {
		return nil
	}
	value, ok := b.Dialect().BodyPriority(call.Client.Endpoint.Path, call.Caller.priority())
	if !ok {
		return nil
	}
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "priority", Value: strconv.Itoa(value), Raw: true}}}
	return apierror.FromFilter(body.Apply(&rules))
}

// releaseBodyID undoes ClaimBodyID.
func (call *Call) releaseBodyID() {
	if call.heldID != "" {
		call.Service.bodyIDs.Delete(call.heldID)
		call.heldID = ""
	}
}

// ReadBody reads the whole body as the client has sent it. The errors are an *apierror.Error and
// ErrClientGone.
func (call *Call) ReadBody() error {
	c := &call.Client
	// X-Body-Compressed is SGLang's header.
	coding := cmp.Or(headers.First(c.Request.Header, "X-Body-Compressed"), headers.First(c.Request.Header, "Content-Encoding"))
	if coding != "" && coding != "identity" {
		c.Header["Accept-Encoding"] = []string{"identity"}
		return &apierror.Error{Status: http.StatusUnsupportedMediaType, Code: "unsupported_encoding", Message: "The request body is encoded as " + apierror.Quote(coding) + ": send it uncompressed, since the gateway has to read it."}
	}
	call.Body.headroom = call.Headroom()
	if err := call.Body.readUpload(call.Config, c.upload, c.Request); err != nil {
		return err
	}
	c.BodyRead, call.Record.BodyBytes = true, int64(len(call.Body.Data))
	// Some Windows tools write a byte order mark, which not all engines accept.
	if !c.Endpoint.Custom {
		call.Body.Data = bytes.TrimPrefix(call.Body.Data, []byte("\xef\xbb\xbf"))
	}
	return nil
}
