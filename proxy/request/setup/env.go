package setup

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/panics"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/stored"
	"kvca/proxy/request/waiting"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/backendstats"
	"kvca/proxy/status/finding"
	"kvca/proxy/status/observe"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/query"
	"kvca/router/queue"
)

// Env holds the parts of a node that more than one stage uses. It lives as long as the node, and is
// safe for concurrent use. State that only one stage needs is in that stage's own service.
type Env struct {
	Services
	Metrics *Metrics
	// Waiting lets requests wait for session admission and for a slot.
	Waiting *waiting.Service
	// Accounts counts requests and tokens by tenant and model.
	Accounts *accounting.Book
	// Responses knows which backend has each stored response.
	Responses *stored.Locator
	// Aborts lists the recent abort commands, and Enforcer ends the aborted requests that engines
	// leave running.
	Aborts   *control.AbortLog
	Enforcer control.Enforcer
	// KeyChanges counts the moments at which an API key may have been revoked. A request checks its
	// key again only after one.
	KeyChanges atomic.Uint64
	// EngineState has the adapters and weights that commands have set.
	EngineState control.StateTracker

	laterTenants atomic.Pointer[Tenants] // nil until SetTenants
}

// NewEnv makes the shared parts, and registers their metrics.
func NewEnv(s Services) *Env {
	s.Logger = cmp.Or(s.Logger, slog.Default())
	e := &Env{Services: s, Metrics: newMetrics(s.Registerer), Accounts: accounting.NewBook(), Aborts: control.NewAbortLog()}
	s.Pool.SetWeightsJudge(&e.EngineState)
	e.Responses = stored.NewLocator(s.Pool, e.Metrics.searches)
	e.Waiting = waiting.New(waiting.Config{
		Router: s.Router, Fleet: s.Pool, Queue: s.Queue, SessionQueue: s.SessionQueue, Registerer: s.Registerer,
		HasTenants: func() bool { return e.CurrentTenants() != nil }, Roster: e.Roster, Allows: e.Allows,
	})
	return e
}

// SetTenants replaces Services.Tenants for new requests. t must not be nil.
func (e *Env) SetTenants(t Tenants) { e.laterTenants.Store(&t) }

// CurrentTenants returns what checks API keys at this moment, or nil if every client is served.
func (e *Env) CurrentTenants() Tenants {
	if later := e.laterTenants.Load(); later != nil {
		return *later
	}
	return e.Tenants
}

// Roster returns the tenants, or nil if CurrentTenants does not list them.
func (e *Env) Roster() *tenant.Roster {
	if all, ok := e.CurrentTenants().(interface{ Roster() *tenant.Roster }); ok {
		return all.Roster()
	}
	return nil
}

// Allows reports whether a tenant's list has the model, in any spelling that its engines accept. A
// nil tenant may use all.
func (e *Env) Allows(t *tenant.Tenant, model string) bool {
	return t == nil || t.Allows(model) || slices.ContainsFunc(t.Models, func(name string) bool { return e.Pool.ListedName(name) == model })
}

// HasAborted reports whether an abort command since the request's arrival has named the request.
func (e *Env) HasAborted(t *upstream.AbortTarget) bool {
	return e.Aborts.Ended(t, func(model string) bool {
		return model == t.Model || e.Pool.SlotSharing(model).Pool == e.Pool.SlotSharing(t.Model).Pool
	})
}

// ReportPanic logs and counts a bug in the gateway's own code, and returns the client's error for
// it.
func (e *Env) ReportPanic(caught *panics.Panic, requestID string) *apierror.Error {
	e.Metrics.Panics.Inc()
	e.Logger.Error("request panicked", "fault", caught.Value, "request_id", requestID, "stack", string(caught.Stack))
	return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The gateway failed on this request; it has been logged. Request id: " + requestID + "."}
}

// Guard calls f, and reports whether f has returned. A panic is logged and counted. requestID may
// be "".
func (e *Env) Guard(requestID string, f func()) (returned bool) {
	caught := panics.Catch(f)
	if caught != nil {
		_ = e.ReportPanic(caught, requestID) // the caller has its own way to fail
	}
	return caught == nil
}

// Services are the parts that a Proxy works with, for as long as it lives. Router and Pool are
// required; the others may be nil.
type Services struct {
	Router *router.Router
	Pool   *backend.Pool
	// Tenants checks API keys. Without it every client is served.
	Tenants Tenants
	// Refusal returns the code and the message of a 503 while the node must serve no client, or
	// else "". It is asked before the key is checked, and must not block. needsBackend is true for
	// an untrusted client's request that is to be routed.
	Refusal func(needsBackend bool) (code, message string)
	// Limiter enforces the tenants' limits.
	Limiter *tenant.Limiter
	// Queue holds the requests beyond Config.MaxActive.
	Queue *queue.Queue
	// SessionQueue holds the turns that wait under Config.SessionWait; see NewSessionQueue.
	SessionQueue *queue.Queue
	KVIndex      KVIndex
	// PeerBackends lists the backends of the other nodes, and reports whether all have listed
	// theirs. A control request fails if it misses one.
	PeerBackends func() (list []control.PeerBackend, complete bool)
	// AbortAtPeers passes a message to Proxy.HandleAbort on the other nodes, and returns the names
	// of those that have not confirmed it in time.
	AbortAtPeers func(ctx context.Context, message []byte) (silent []string)
	// ReportCrash passes a report to Proxy.HandleCrashReport on the other nodes, and waits up to
	// half a second for them.
	ReportCrash func(ctx context.Context, report []byte)
	// RefusedFiles returns the flags, such as --keys-file, whose files have changes that are not in
	// effect.
	RefusedFiles func() []string
	// SettingsReport returns the reasons for those rejected files, and what else the findings need
	// to know of the settings.
	SettingsReport func() finding.SettingsReport
	// OwnFaults returns what is wrong with the node's certificates, logs and traces.
	OwnFaults func() backendstats.NodeFaults
	// Differences returns, for each peer that has differed from this node for a while, the names of
	// the parts that differ.
	Differences func() map[string][]string
	// Observers get a record of each finished request.
	Observers []observe.Observer
	// WantsDetail reports whether the next decision should list its candidates for observers.
	WantsDetail func() bool
	// WantsPrompt reports whether the next record should have its observe.Prompt.
	WantsPrompt func() bool
	// Tracer makes a span of each request.
	Tracer observe.Tracer
	// Logger takes events; per-request lines are at debug level. Default: slog's.
	Logger *slog.Logger
	// Registerer takes the metrics.
	Registerer prometheus.Registerer
}

// Tenants finds the tenant of a request by its API key. Its errors are shown to the client.
// Reserves, and the priority classes' shares of shared limits, also need the method Roster of
// tenant.Directory.
type Tenants interface {
	Find(h http.Header) (tenant.Match, error)
	// FindAgain is Find for a request that was found before: nothing is counted.
	FindAgain(h http.Header) (*tenant.Tenant, error)
}

// KVIndex is all that a request needs from the KV index; *kvlookup.Client implements it.
type KVIndex interface {
	// Lookup notes in route what each backend has cached of the prompt, or why that is unknown. The
	// caller closes the query, which may be nil.
	Lookup(ctx context.Context, p kvlookup.Prompt, route *query.Request) *kvlookup.Query
}
