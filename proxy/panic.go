package proxy

import (
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/panics"
)

// Guard calls f, which works for a request outside the request path, and reports whether it has returned.
// A panic is logged and counted as a request's. It is for packages picker and tokens.
func (p *Proxy) Guard(f func()) (returned bool) { return p.env.Guard("", f) }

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
		id, _ := intake.RequestID(r.Header)
		p.env.ReportPanic(caught, id).Write(w, apierror.OpenAI, id)
	})
}
