package proxy

import (
	"context"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/proxy/kvtransfer"
	"kvca/router"
	"kvca/state/cbr"
)

// maySplit reports whether the model has prefill engines, and their protocols can split the request.
func (r *routing) maySplit() bool {
	if !r.models.pool.MayHaveRoles() || r.hasher == nil || r.request.Pin != nil || r.outside != nil { // a data plane sends one request
		return false
	}
	var nixl, sglang bool
	for _, b := range r.backends {
		role, transfer := b.Role()
		sglang = sglang || transfer.Required
		nixl = nixl || role == router.RolePrefill && !transfer.Required
	}
	path, body, cl := r.client.endpoint.path, r.body.data, r.models.caller
	switch {
	case !nixl && !sglang:
		return false
	case cl.trusted && (kvtransfer.HasFields(body) || bodyfilter.HasRoutingHeaders(r.client.r.Header)):
		return false // the client routes by itself
	case nixl && r.parsed.Media:
		return false // each engine fetches them, and may get others
	case nixl && (cl.tenant == nil || len(r.models.failed) > 0) && kvtransfer.NamesResponse(path, body):
		return false // a push pairs legs by this id, which is unique only if the gateway has just made it
	}
	return (!nixl || kvtransfer.NIXLCanSplit(path, body)) && (!sglang || kvtransfer.SGLangCanSplit(path, body))
}

// newSplitter describes the request, for its current model, to package split.
func (x *exchange) newSplitter() *split.Splitter {
	r, e := &x.routing, x.client.endpoint
	return x.p.splits.New(splitHost{x}, split.Request{
		ID: x.client.id, Path: e.path, Target: r.target(), API: e.api(), Stream: r.parsed.Stream, Origin: r.origin(),
		Lease: x.cfg.KVLease, Attempts: x.cfg.Attempts,
		Routing: &r.request, Record: &x.result, Query: x.query, Span: x.span,
	})
}

// splitHost implements split.Host.
type splitHost struct{ x *exchange }

func (h splitHost) Ticket() *router.Ticket                        { return h.x.ticket }
func (h splitHost) Cancelled() bool                               { return h.x.client.r.Context().Err() != nil }
func (h splitHost) Aborted() bool                                 { return h.x.isAborted() }
func (h splitHost) CountAttempt()                                 { h.x.countAttempt() }
func (h splitHost) SendWhole(ctx context.Context) attempt.Outcome { return h.x.attempt(ctx) }
func (h splitHost) AwaitOutput(o *attempt.Outcome)                { h.x.awaitOutput(o) }

func (h splitHost) NoteRefusal(o *attempt.Outcome) bool { return h.x.noteRefusal(o.Source, o.Response) }

func (h splitHost) SpendRetry(failed *attempt.Outcome, tries int) bool {
	return h.x.spendRetry(failed, retryBackend, tries)
}

func (h splitHost) Exclude(b *router.Backend) bool {
	r := &h.x.routing
	r.readFleet()
	if len(r.replaceable(b)) == 0 {
		return false
	}
	r.request.Tried = append(r.request.Tried, b)
	return true
}

func (h splitHost) GuardedRequest() (out attempt.Request, release func(), err error) {
	x := h.x
	copies := &requestBody{budget: &x.p.budget, headroom: x.body.headroom}
	out, err = x.caller.guardTransfers(&x.client, attempt.Request{Header: x.client.r.Header, Body: x.body.data})
	if err == nil {
		out.Body, err = x.withBodyPriority(out.Body, x.p.pool.Of(x.ticket.Backend))
	}
	size := len(out.Body)
	if x.client.endpoint.cbr == cbr.Responses { // the legs are made from a copy with a new id
		size *= 2
	}
	if err == nil {
		err = copies.book(size)
	}
	return out, copies.release, err
}
