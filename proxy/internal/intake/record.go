package intake

import (
	"time"

	"kvca/proxy/internal/tokentime"
	"kvca/proxy/internal/trial"
	"kvca/proxy/observe"
	"kvca/proxy/tenant"
	"kvca/router"
)

// Record is the one account of a request: its outcome, its times and its tokens. Limits, metrics, the access log, traces,
// findings and trials all read the record, and no other state of the request.
type Record struct {
	observe.Record
	// Work is what the request has asked of an engine. Background says that the engine answers before it has done that work.
	Work       router.Work
	Background bool
	// NamedTimeout is after how long the client says that it gives up; 0 if it does not say so, and without a queue.
	NamedTimeout time.Duration
	// Conversation is the hash by which trials tell conversations apart.
	Conversation uint64
	// InheritsSide says that an earlier turn has decided the request's side in a trial, and not that hash.
	InheritsSide bool
	// LostTokens is what a change of the conversation's tools or system text has cost in cached tokens.
	LostTokens int64

	// Backend got the last attempt. It is nil without an attempt, and if a data plane has used an unknown backend.
	Backend *router.Backend
	// WritingSince is that backend's load at a stream's first token, or else when the request was sent.
	WritingSince trial.LoadReading
	// Later gives a stream's time per token.
	Later tokentime.Later
	// HadOutput says that the backend has begun a successful answer, and Empty that the whole answer had no text.
	HadOutput, Empty bool
	// IsFlex is as in Caller, for a request that was accepted.
	IsFlex bool
}

// usedTokens is the usage for the tenant's limits. Where an engine does not say what was cached, the router's match stands in.
func (r *Record) usedTokens() tenant.Tokens {
	used := tenant.Tokens{Total: r.Tokens(), Cached: r.CachedTokens}
	if d := r.Decision; used.Cached < 0 && d != nil && d.ChainBlocks > 0 {
		used.Cached = r.PromptTokens * int64(d.MatchedBlocks) / int64(d.ChainBlocks)
	}
	return used
}

// completeRecord adds the duration, and what the call knows of its client.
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
