package retry

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"syscall"
	"time"

	"github.com/dchest/siphash"

	"kvca/proxy/backend/crash"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/intake"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
	"kvca/router/query"
)

// Recall loads the engines that failed during the client's earlier tries of a call. The call's
// prompt must have been read. Recall returns a rejection if the request has crashed engines. The
// status is 400, since LangChain retries a 422.
func (h *History) Recall(call *intake.Call) error {
	if !h.service.Crashes.MayKnow(uint64(call.Record.BodyBytes), call.Record.Began) {
		return nil
	}
	trail, refusedFor := h.service.Crashes.Recall(call.Client.Request.Context(), crashKey(call))
	h.trail = trail
	if refusedFor == 0 {
		return nil
	}
	seconds := int(math.Ceil(refusedFor.Seconds()))
	return &apierror.Error{
		Status: http.StatusBadRequest, Code: "request_crashed_engines", RetryAfter: seconds, NoRetry: true,
		Message: fmt.Sprintf("Engines went down repeatedly while serving this request, so it is rejected for another %d s. Change it, or send it again after that time.", seconds),
	}
}

// HasCrashedEngines reports whether so many engines have gone down while serving the call that its
// client must not retry. It may take a few seconds.
func (h *History) HasCrashedEngines(call *intake.Call) bool {
	return h.service.Crashes.HasCrashedEngines(call.Client.Request.Context(), &h.trail)
}

// Close records the call's failures for its client's next try, on all nodes.
func (h *History) Close(call *intake.Call) {
	h.service.Crashes.Finish(call.Client.Request.Context(), &h.trail, call.Record.End == observe.EndWhole)
}

// crashKey includes the tenant, so that no tenant can get another tenant's request rejected.
func crashKey(call *intake.Call) crash.Key {
	name := fmt.Appendf(nil, "%q %q %d", call.Caller.Name(), call.Client.Request.URL.Path, call.Body.Checksum())
	return crash.Key{BodyBytes: uint64(call.Record.BodyBytes), Hash: siphash.Hash(call.Config.Key.K0, call.Config.Key.K1, name)}
}

// countVictim counts an engine that the request may have crashed. A WebSocket's handshake is no
// work for an engine.
func (d *decision) countVictim() {
	o := d.Outcome
	broke := o.Failure == upstream.BrokenConnection || o.FailedLate()
	if o.Source != nil && (broke && !d.call.Client.Endpoint.Socket || o.HasInternalError()) {
		d.addVictim()
	}
}

// noteFailedBackend makes the client's next try avoid an engine that has failed this one. An engine
// that can't be reached is avoided by all requests.
func (d *decision) noteFailedBackend() {
	o := d.Outcome
	failure := o.EngineFailure()
	hasFailed := failure != upstream.NoFailure && failure != upstream.ConnectFailure && failure != upstream.LocalFailure
	if hasFailed && o.Source != nil && d.Prompt.Request.Work != query.WorkNone {
		d.past.trail.AddFailedBackend(crashKey(d.call), o.Source.ID())
	}
}

func (d *decision) addVictim() {
	if d.Outcome.Source.WasDownAt(d.SentAt) { // it was tried as a last resort
		return
	}
	d.past.trail.CountFailure()
	if d.hasOtherCause() {
		return
	}
	request := crash.Request{ID: d.call.Client.ID, Tenant: d.call.Caller.Name(), Model: d.Prompt.Parsed.Model, Key: crashKey(d.call)}
	d.past.service.Crashes.AddVictim(&d.past.trail, &request, d.Outcome.Source)
}

// unreadResetTime is how soon a port resets a connection if no server is behind it. An engine that
// has read a request and then dies closes the connection without a reset.
const unreadResetTime = 100 * time.Millisecond

// hasOtherCause reports whether the engine's failure is no evidence against the request.
func (d *decision) hasOtherCause() bool {
	b, err := d.Outcome.Source, d.Outcome.Err
	isReset := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	wasUnread := errors.Is(err, upstream.ErrStaleConnection) || isReset && time.Since(d.SentAt) < unreadResetTime
	wasStopped := errors.Is(err, attempt.ErrStopped) || b.Facts().Standing() == fleet.Draining || d.call.Env.Pool.Of(b.Facts()) != b
	return wasUnread || wasStopped || errors.Is(err, upstream.ErrLost)
}
