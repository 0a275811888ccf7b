package proxy

import (
	"context"
	"errors"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/kvtransfer"
	"kvca/router"
)

// maxLegs is how often engines may get each leg of a split request. A plain request in place of
// the decode leg counts as one.
const maxLegs = 2

// maySplit reports whether the model has prefill engines, and their protocols can split the request.
func (r *routing) maySplit() bool {
	if !r.models.pool.MayHaveRoles() || r.hasher == nil || r.request.Pin != nil {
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

// splitter sends a request whose ticket names two engines, and recovers from the failures that only
// a pair has. All others are retryLoop's. It is for one model, and belongs to the request's goroutine.
type splitter struct {
	x *exchange

	prefills, decodes int // legs so far
	broken            int // connections that broke under legs which retryLoop has not seen

	unsent   *transfer        // NIXL: what no decode engine has received yet
	suspect  *backend.Backend // NIXL: the prefill engine whose transfer seems lost
	fallback *answer          // NIXL: to the plain request after that
	running  *prefillRun      // SGLang: the prefill leg beside the decode leg
}

// attempt is exchange.attempt for a request that is or was split. It may replace the ticket.
func (s *splitter) attempt(ctx context.Context) outcome {
	for x := s.x; ; {
		o, again := s.send(ctx)
		if !again || ctx.Err() != nil {
			return o
		}
		if o.brokeUnderRequest() {
			s.broken++
		}
		o.close()
		x.p.metrics.retries.Inc()
		x.ticket.Close()
		if err := x.route(ctx); err != nil {
			return outcome{err: err}
		}
	}
}

// send sends what the ticket asks for. again says that the request is to be routed anew.
func (s *splitter) send(ctx context.Context) (o outcome, again bool) {
	x, unsent := s.x, s.unsent
	s.unsent = nil
	if x.ticket.Prefill == nil && !unsent.fits(x.ticket.Backend) {
		o = x.attempt(ctx)
		s.countDecode(&o)
		s.noteFallback(&o)
		return o, false
	}
	_, transfer := x.ticket.Backend.Role()
	copies := requestBody{budget: &x.p.budget} // books the legs' bodies
	defer copies.release()
	out, err := x.caller.guardTransfers(&x.client, outgoing{x.client.r.Header, x.body.data})
	if err == nil {
		err = copies.book(len(out.body))
	}
	if err != nil || transfer.Group == "" { // the latter if its role has just changed
		x.routing.request.MaySplit = false
		return outcome{err: err}, !transfer.Required
	}
	x.countAttempt()
	switch {
	case transfer.Required && x.ticket.Prefill != nil:
		return s.sendBoth(ctx, out)
	case unsent != nil:
		return s.sendDecode(ctx, unsent)
	}
	return s.sendInTurn(ctx, out)
}

// countDecode counts a request for the answer, unless it reached no engine.
func (s *splitter) countDecode(o *outcome) {
	if o.failure != backend.ConnectFailure {
		s.decodes++
	}
}

// exhausted reports whether the request has had its retry. It may be called on nil.
func (s *splitter) exhausted() bool { return s != nil && s.decodes >= maxLegs }

// mayRetry takes a retry of so many legs from the budget, if the request has one left.
func (s *splitter) mayRetry(failed *outcome, legs int) bool {
	allowed := s.prefills < min(maxLegs, s.x.cfg.Attempts)
	for ; allowed && legs > 0; legs-- {
		allowed = s.x.p.spendRetry(failed, retryBackend, s.prefills)
	}
	return allowed
}

// avoid keeps a backend out of the next decision if another can take its place, and reports that.
func (s *splitter) avoid(failed *router.Backend) bool {
	s.x.routing.readFleet()
	return s.x.routing.exclude(failed)
}

// prefillGrace is how long a prefill leg may go on after the client's answer. SGLang's ends with the
// transfer, so only a very short answer overtakes it.
const prefillGrace = time.Second

// close reports a lost transfer, and waits for a prefill leg that still runs. It may be called on nil.
func (s *splitter) close() {
	if s != nil && s.fallback != nil {
		s.confirmLoss()
	}
	if s != nil && s.running != nil {
		s.endPrefill(prefillGrace)
	}
}

// brokeUnderRequest reports whether the request may have killed the engine.
func (o *outcome) brokeUnderRequest() bool {
	return o.failure == backend.BrokenConnection && !errors.Is(o.err, backend.ErrStaleConnection)
}

// blamesRequest reports whether the engine finds fault with the request itself.
func (o *outcome) blamesRequest() bool {
	return o.errorCause == backend.BadRequest || o.errorCause == backend.TooLong
}

// began reports whether the engine has begun a successful answer.
func (o *outcome) began() bool {
	return o.err == nil && o.answer != nil && o.answer.success && !o.answer.scanner.failed
}
