package proxy

import (
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/panics"
)

// reportPanic logs and counts a fault in the gateway's own code, and returns the client's error for it.
func (p *Proxy) reportPanic(caught *panics.Panic, requestID string) *apierror.Error {
	p.metrics.panics.Inc()
	p.services.Logger.Error("request panicked", "fault", caught.Value, "request_id", requestID, "stack", string(caught.Stack))
	return &apierror.Error{Status: http.StatusInternalServerError, Code: "internal_error", Message: "The gateway failed on this request; it has been logged. Request id: " + requestID + "."}
}

// Guard calls f, which works for a request outside the request path, and reports whether it has returned.
// A panic is logged and counted as a request's. It is for packages picker and tokens.
func (p *Proxy) Guard(f func()) (returned bool) {
	caught := panics.Catch(f)
	if caught != nil {
		_ = p.reportPanic(caught, "") // the caller has its own way to fail
	}
	return caught == nil
}

// guardHandler is Guard for a handler. net/http would log its panic only among the faults of clients.
func (p *Proxy) guardHandler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caught := panics.Catch(func() { h.ServeHTTP(w, r) })
		if caught == nil {
			return
		}
		if caught.Value == http.ErrAbortHandler {
			panic(http.ErrAbortHandler)
		}
		id, _ := requestID(r.Header)
		p.reportPanic(caught, id).Write(w, apierror.OpenAI, id)
	})
}
