package prompt

import (
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/router"
)

// ErrAborted ends a request that a command has aborted. It has a status that the vendors' clients do not repeat.
var ErrAborted = &apierror.Error{
	Status: http.StatusGone, Code: "request_aborted",
	Message: "A control request, such as /abort_request, has aborted this request.",
}

// AbortTarget returns the model and the ids by which an abort command may name the request.
func (p *Prompt) AbortTarget() backend.AbortTarget {
	return backend.AbortTarget{Arrival: p.Call.Aborts.Seen, Model: p.Request.Model, IDs: [...]string{p.Call.Client.ID, p.Parsed.RequestID, p.Parsed.RID}}
}

// IsAborted reports whether an abort has ended the request since it arrived. Waiters ask, and so does each
// routing, so that no retry starts what an engine has aborted.
func (p *Prompt) IsAborted() bool {
	s, last := &p.Call.Aborts, p.Call.Env.Aborts.Last()
	if s.Aborted || last == s.Seen || p.Request.Work == router.WorkNone {
		return s.Aborted
	}
	s.Aborted = p.Call.Env.HasAborted(new(p.AbortTarget()))
	if !s.Aborted {
		s.Seen = last
	}
	return s.Aborted
}
