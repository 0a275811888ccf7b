package proxy

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/router"
)

// step is what follows an attempt.
type step uint8

const (
	noRetry      step = iota // give the client the attempt's outcome
	retryBackend             // try another backend of the model
	retryModel               // try a fallback model
)

// maxBrokenConnections is how many connections may break under one request. The request may be
// what kills the engines, so no further engine gets it.
const maxBrokenConnections = 2

// retryState is what a request keeps from one attempt to the next. None of it refers to a
// connection or to the request's body.
type retryState struct {
	attempts int             // that count toward Config.Attempts
	broken   int             // connections that broke under the request
	refusal  *http.Response  // a copy of the latest error response, for the client if nothing better comes
	split    *split.Splitter // nil until the request is split
}

// retryLoop tries one backend after another, and answers the client.
func (x *exchange) retryLoop(ctx context.Context) error {
	var s retryState
	defer func() { s.split.Close() }()
	noRoute := x.route(ctx)
	for noRoute == nil {
		again, err := x.tryBackend(ctx, &s)
		if !again {
			return err
		}
		noRoute = x.reroute(ctx)
	}
	last := attempt.Outcome{Err: noRoute}
	defer last.Close()
	return x.respond(&last, s.refusal)
}

// tryBackend makes one attempt, and answers the client unless the request is to be routed again. The
// attempt's connection and its use of the body end with this call.
func (x *exchange) tryBackend(ctx context.Context, s *retryState) (again bool, err error) {
	o := x.send(ctx, s)
	defer o.Close()
	if ctx.Err() != nil {
		return false, errClientGone
	}
	if o.Status()/100 == 2 {
		x.awaitOutput(&o) // which may make it retryable
	}
	if o.Failure == backend.BrokenConnection && !x.client.endpoint.socket { // a handshake is no work
		s.broken++
	}
	x.noteCause(&o)
	if !x.prepareRetry(&o, s) {
		return false, x.respond(&o, s.refusal)
	}
	if o.Response != nil {
		s.refusal = cmp.Or(backend.CopyError(o.Response), s.refusal)
	}
	return true, nil
}

// send sends the request as its ticket says: whole, or as two legs.
func (x *exchange) send(ctx context.Context, s *retryState) attempt.Outcome {
	if s.split == nil && x.ticket.Prefill == nil {
		return x.attempt(ctx)
	}
	if s.split == nil {
		s.split = x.newSplitter()
	}
	o := s.split.Send(ctx)
	s.broken += s.split.TakeBroken()
	return o
}

// prepareRetry reports whether the request goes on to another backend, and prepares that decision.
func (x *exchange) prepareRetry(o *attempt.Outcome, s *retryState) bool {
	if o.Spent || s.broken >= maxBrokenConnections || !o.Retryable() && o.Cause != backend.TooLong {
		return false
	}
	r := &x.routing
	r.readFleet()
	if o.Cause == backend.TooLong { // needs no budget: it cost no prefill, and each move is to a longer context
		return r.requireLongerContext(o.Source.Facts())
	}
	s.attempts++
	next := x.decideRetry(s.attempts < x.cfg.Attempts && !s.split.Exhausted())
	if next == noRetry || !x.p.spendRetry(o, next, s.attempts) {
		return false
	}
	if next == retryModel {
		s.split.Close()
		s.split = nil // its transfer is of this model
		if err := x.switchModel(); err != nil {
			return false // the client gets its own model's failure
		}
	}
	r.request.Tried = append(r.request.Tried, x.ticket.Backend)
	return true
}

// decideRetry chooses the step after a retryable failure. It changes nothing.
func (x *exchange) decideRetry(attemptsLeft bool) step {
	r := &x.routing
	untried := func(b *router.Backend) bool {
		return b != x.ticket.Backend && b.Standing() != router.Draining && !slices.Contains(r.request.Tried, b)
	}
	switch {
	case attemptsLeft && slices.ContainsFunc(r.backends, untried):
		return retryBackend
	case r.request.Pin == nil && r.models.nextFallback(r.parsed.Model) != "":
		return retryModel
	}
	return noRetry
}

// spendRetry takes a retry from the budget, and reports whether there was one. The first move away
// from a lost engine is never denied, nor is a fallback model after one: an engine may die with any
// number of requests in flight, and none of their clients should notice.
func (p *Proxy) spendRetry(o *attempt.Outcome, next step, attempts int) bool {
	allowed := p.retries.allow(time.Now(), o.EngineLost() && (attempts == 1 || next == retryModel))
	if !allowed {
		p.metrics.retriesDenied.Inc()
	}
	return allowed
}
