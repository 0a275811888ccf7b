package proxy

import (
	"context"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
)

// awaitResponse waits for the response's headers, moves the ticket to the backend that sent them, and
// learns from them.
func (x *pick) awaitResponse(ctx context.Context, offered []*backend.Backend) (o attempt.Outcome) {
	b, wait := offered[0], ctx
	watch := b.Delegate(ctx)
	defer watch.Close()
	if len(offered) == 1 { // else the data plane may have left a lost backend for the next
		limited, cancel := b.LimitHeaderWait(watch.Context())
		defer cancel()
		wait = limited
	}
	var served string
	if o.Response, served, o.Err = x.plane.AwaitResponse(wait); o.Err == nil {
		if served != "" && served != b.PlainAddress() {
			b.ReportSkipped(x.routing.credentialScope())
			b = x.moveTicket(ctx, b, served)
		}
		watch := b.Delegate(ctx) // ends with the body
		watch.SetBody(o.Response, x.plane.ResponseBody(watch.Context()))
	}
	o.Classify(b)
	x.noteResponse(&o)
	return o
}

// moveTicket books the request on the backend at the address that has served it, and returns that. If
// there is none, it only frees the picked backend, and returns that one.
func (x *pick) moveTicket(ctx context.Context, picked *backend.Backend, served string) *backend.Backend {
	r, all := &x.routing, x.p.pool.Backends()
	if i := slices.IndexFunc(all, func(b *backend.Backend) bool { return b.PlainAddress() == served }); i >= 0 {
		r.request.Pin = all[i].Facts()
		r.request.Tried = append(r.request.Tried, picked.Facts())
		r.exclusions = exclusions{}
		all[i].ReportReached(r.credentialScope())
		x.countAttempt()
		x.p.metrics.retries.Inc()
		x.ticket.Close()
		r.request.NeedsSlot = false // it runs there already
		r.request.MayWait = false
		if x.route(ctx, nil) == nil {
			return all[i]
		}
	}
	x.releaseTicket()
	x.unknownSource = true
	return picked
}

// noteResponse learns from an outcome what the HTTP door would, as far as it is the backend's own.
func (x *pick) noteResponse(o *attempt.Outcome) {
	var failure backend.Failure
	if failure, x.foreign = x.foreignResponse(o); x.foreign {
		o.Failure, o.Cause = failure, backend.UnknownCause
		o.EndSpan(x.span)
	} else {
		x.noteOutcome(o)
		x.noteCause(o)
	}
	if x.unknownSource {
		o.Source = nil
	}
	if x.routePath != "" && o.Status()/100 == 2 && !x.client.endpoint.hasResponseID {
		x.p.servedPaths.Add(x.routePath, struct{}{})
	}
}

// foreignResponse reports whether a response is not the backend's answer to the request's endpoint, and
// which failure of the backend it shows nevertheless.
func (x *pick) foreignResponse(o *attempt.Outcome) (failure backend.Failure, foreign bool) {
	switch {
	case o.Response == nil:
		return backend.NoFailure, false
	case x.unknownSource, x.routePath != "" && backend.LacksPath(o.Response) && !x.p.servedPaths.Contains(x.routePath):
		return backend.NoFailure, true
	}
	return dataPlanesAnswer(o.Response)
}
