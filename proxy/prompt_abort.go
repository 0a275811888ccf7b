package proxy

import (
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/router"
)

// errAborted ends a request that a command has aborted. It has a status that the vendors' clients do not repeat.
var errAborted = &apierror.Error{
	Status: http.StatusGone, Code: "request_aborted",
	Message: "A control request, such as /abort_request, has aborted this request.",
}

// abortTarget returns the model and the ids by which an abort command may name the request.
func (p *modelPrompt) abortTarget() backend.AbortTarget {
	return backend.AbortTarget{Arrival: p.call.aborts.seen, Model: p.request.Model, IDs: [...]string{p.call.client.id, p.parsed.RequestID, p.parsed.RID}}
}

// isAborted reports whether an abort has ended the request since it arrived. Waiters ask, and so does each
// routing, so that no retry starts what an engine has aborted.
func (p *modelPrompt) isAborted() bool {
	s, last := &p.call.aborts, p.call.env.aborts.Last()
	if s.aborted || last == s.seen || p.request.Work == router.WorkNone {
		return s.aborted
	}
	s.aborted = p.call.env.hasAborted(new(p.abortTarget()))
	if !s.aborted {
		s.seen = last
	}
	return s.aborted
}
