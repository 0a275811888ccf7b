package proxy

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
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
	attempts int            // that count toward Config.Attempts
	broken   int            // connections that broke under the request
	refusal  *http.Response // a copy of the latest error response, for the client if nothing better comes
	split    *splitter      // nil until the request is split
}

// retryLoop tries one backend after another, and answers the client.
func (x *exchange) retryLoop(ctx context.Context) error {
	var s retryState
	defer func() { s.split.close() }()
	noRoute := x.route(ctx)
	if x.result.Queued > 0 {
		x.p.services.Queue.Booked(x.queuePool) // it counts in the ledger now, or never will
	}
	for noRoute == nil {
		again, err := x.tryBackend(ctx, &s)
		if !again {
			return err
		}
		x.p.metrics.retries.Inc()
		x.ticket.Close()
		noRoute = x.route(ctx)
	}
	last := outcome{err: noRoute}
	defer last.close()
	return x.respond(&last, s.refusal)
}

// tryBackend makes one attempt, and answers the client unless the request is to be routed again. The
// attempt's connection and its use of the body end with this call.
func (x *exchange) tryBackend(ctx context.Context, s *retryState) (again bool, err error) {
	o := x.send(ctx, s)
	defer o.close()
	if ctx.Err() != nil {
		return false, errClientGone
	}
	if o.status()/100 == 2 {
		x.awaitOutput(&o) // which may make it retryable
	}
	if o.failure == backend.BrokenConnection && !x.client.endpoint.socket { // a handshake is no work
		s.broken++
	}
	if o.errorCause == backend.QueueFull {
		o.source.ReportFullQueue(x.routing.credentialScope())
	}
	if !x.prepareRetry(&o, s) {
		return false, x.respond(&o, s.refusal)
	}
	if o.resp != nil {
		s.refusal = cmp.Or(backend.CopyError(o.resp), s.refusal)
	}
	return true, nil
}

// send sends the request as its ticket says: whole, or as two legs.
func (x *exchange) send(ctx context.Context, s *retryState) outcome {
	if s.split == nil && x.ticket.Prefill == nil {
		return x.attempt(ctx)
	}
	if s.split == nil {
		s.split = &splitter{x: x}
	}
	o := s.split.attempt(ctx)
	s.broken += s.split.broken
	s.split.broken = 0
	return o
}

// prepareRetry reports whether the request goes on to another backend, and prepares that decision.
func (x *exchange) prepareRetry(o *outcome, s *retryState) bool {
	if o.spent || s.broken >= maxBrokenConnections || !o.retryable() && o.errorCause != backend.TooLong {
		return false
	}
	r := &x.routing
	r.readFleet()
	if o.errorCause == backend.TooLong { // needs no budget: it cost no prefill, and each move is to a longer context
		return r.requireLongerContext(o.source.Facts())
	}
	s.attempts++
	next := x.decideRetry(s.attempts < x.cfg.Attempts && !s.split.exhausted())
	if next == noRetry || !x.p.spendRetry(o, next, s.attempts) {
		return false
	}
	if next == retryModel {
		s.split.close()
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

// retryable reports whether another backend may do better. A 500 is not retried: the engine
// accepted the work, and another would fail on it too.
func (o *outcome) retryable() bool {
	switch o.status() {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return o.refused || o.errorCause == backend.QueueFull || o.err == errNoFirstOutput || o.engineLost()
}

// engineLost reports whether there was no engine to answer: the connection failed, or it led back
// to a gateway.
func (o *outcome) engineLost() bool {
	return o.failure == backend.ConnectFailure || o.failure == backend.BrokenConnection || o.status() == http.StatusLoopDetected
}

// spendRetry takes a retry from the budget, and reports whether there was one. The first move away
// from a lost engine is never denied, nor is a fallback model after one: an engine may die with any
// number of requests in flight, and none of their clients should notice.
func (p *Proxy) spendRetry(o *outcome, next step, attempt int) bool {
	allowed := p.retries.allow(time.Now(), o.engineLost() && (attempt == 1 || next == retryModel))
	if !allowed {
		p.metrics.retriesDenied.Inc()
	}
	return allowed
}
