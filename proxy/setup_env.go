package proxy

import (
	"cmp"
	"log/slog"
	"net/http"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/accounting"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/panics"
	"kvca/proxy/internal/stored"
	"kvca/proxy/internal/turn"
	"kvca/proxy/tenant"
)

// env holds the parts of a node that more than one stage uses. It lives as long as the node, and is safe for concurrent use.
// State that only one stage needs is in that stage's own service.
type env struct {
	Services
	metrics *metrics
	// turns lets requests wait for a place in a cache and for a slot.
	turns *turn.Service
	// accounts counts requests and tokens by tenant and model.
	accounts *accounting.Book
	// responses knows which backend has each stored response.
	responses *stored.Locator
	// aborts lists the recent abort commands, and enforcer ends the aborted requests that engines leave running.
	aborts   *control.AbortLog
	enforcer control.Enforcer
}

// newEnv makes the shared parts, and registers their metrics.
func newEnv(s Services) *env {
	s.Logger = cmp.Or(s.Logger, slog.Default())
	e := &env{Services: s, metrics: newMetrics(s.Registerer), accounts: accounting.NewBook(), aborts: control.NewAbortLog()}
	e.responses = stored.NewLocator(s.Pool, e.metrics.searches)
	e.turns = turn.New(turn.Config{
		Router: s.Router, Fleet: s.Pool, Queue: s.Queue, SessionQueue: s.SessionQueue, Registerer: s.Registerer,
		HasTenants: s.Tenants != nil, Roster: e.roster, Allows: e.allows,
	})
	return e
}

// roster returns the tenants, or nil if Services.Tenants does not list them.
func (e *env) roster() *tenant.Roster {
	if all, ok := e.Tenants.(interface{ Roster() *tenant.Roster }); ok {
		return all.Roster()
	}
	return nil
}

// allows reports whether a tenant's list has the model, in any spelling that its engines take. A nil tenant may use all.
func (e *env) allows(t *tenant.Tenant, model string) bool {
	return t == nil || t.Allows(model) || slices.ContainsFunc(t.Models, func(name string) bool { return e.Pool.ListedName(name) == model })
}

// hasAborted reports whether an abort command since the request's arrival has named the request.
func (e *env) hasAborted(t *backend.AbortTarget) bool {
	return e.aborts.Ended(t, func(model string) bool {
		return model == t.Model || e.Pool.SlotSharing(model).Pool == e.Pool.SlotSharing(t.Model).Pool
	})
}

// reportPanic logs and counts a fault in the gateway's own code, and returns the client's error for it.
func (e *env) reportPanic(caught *panics.Panic, requestID string) *apierror.Error {
	e.metrics.panics.Inc()
	e.Logger.Error("request panicked", "fault", caught.Value, "request_id", requestID, "stack", string(caught.Stack))
	return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The gateway failed on this request; it has been logged. Request id: " + requestID + "."}
}

// guard calls f, and reports whether f has returned. A panic is logged and counted. requestID may be "".
func (e *env) guard(requestID string, f func()) (returned bool) {
	caught := panics.Catch(f)
	if caught != nil {
		_ = e.reportPanic(caught, requestID) // the caller has its own way to fail
	}
	return caught == nil
}
