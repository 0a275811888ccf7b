package proxy

import (
	"time"

	"kvca/proxy/internal/trial"
	"kvca/proxy/observe"
	"kvca/router"
)

// record is the one account of a request: its outcome, its times and its tokens. Limits, metrics, the access log, traces,
// findings and trials all read the record, and no other state of the request.
type record struct {
	observe.Record
	// work is what the request has asked of an engine. background says that the engine answers before it has done that work.
	work       router.Work
	background bool
	// conversation is the hash by which trials tell conversations apart.
	conversation uint64
	// lostTokens is what a change of the conversation's tools or system text has cost in cached tokens.
	lostTokens int64

	// backend got the last attempt. It is nil without an attempt, and if a data plane has used an unknown backend.
	backend *router.Backend
	// writingSince is that backend's load at a stream's first token, or else when the request was sent.
	writingSince trial.LoadReading
	// hadOutput says that the backend has begun a successful answer, and empty that the whole answer had no text.
	hadOutput, empty bool
	// charged is the tokens that count toward the tenant's limits: 0 unless an engine has worked on the request.
	charged int64
}

// completeRecord adds the duration, and what the call knows of its client.
func (call *call) completeRecord() {
	r, c := &call.record, &call.client
	r.ID = c.id
	r.Method = c.r.Method
	r.Tenant = call.caller.name()
	r.Duration = time.Since(r.Began)
	r.Endpoint = "other"
	if c.endpoint != nil {
		r.Endpoint = c.endpoint.path
	}
	if len(call.env.Observers) > 0 {
		r.Client = c.address()
	}
	if call.span != nil {
		r.Trace = call.span.TraceID()
	}
}
