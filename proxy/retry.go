package proxy

import (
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

// retryLoop tries one backend after another, and answers the client.
func (x *exchange) retryLoop(ctx context.Context) error {
	var last, refusal outcome // refusal is the latest error status, for the client if nothing better comes
	defer last.close()
	defer refusal.close()
	var split *splitter // nil until the request is split
	defer func() { split.close() }()
	broken := 0
	for attempt := 1; ; attempt++ {
		ticket, err := x.p.router.Route(ctx, &x.routing.request, x.routing.backends)
		if attempt == 1 && x.result.Queued > 0 {
			x.p.services.Queue.Booked(x.queuePool) // it counts in the ledger now, or never will
		}
		if err != nil {
			return x.respond(&outcome{err: err}, &refusal)
		}
		if x.ticket = ticket; ticket.Prefill != nil && split == nil {
			split = &splitter{x: x}
		}
		if split == nil {
			last = x.attempt(ctx)
		} else {
			last = split.attempt(ctx)
			broken, split.broken = broken+split.broken, 0
		}
		if ctx.Err() != nil {
			return errClientGone
		}
		if !last.retryable() {
			x.awaitOutput(&last) // which may make it retryable
		}
		if last.failure == backend.BrokenConnection && !x.client.endpoint.socket { // a handshake is no work
			broken++
		}

		switch next := x.decideRetry(&last, attempt < x.cfg.Attempts && !split.exhausted(), broken); {
		case next == noRetry, !x.p.spendRetry(&last, next, attempt):
			return x.respond(&last, &refusal)
		case next == retryModel:
			split = nil                             // its transfer is of this model
			if err := x.switchModel(); err != nil { // the client gets its own model's failure
				return x.respond(&last, &refusal)
			}
		}
		x.p.metrics.retries.Inc()
		x.ticket.Close()
		x.routing.request.Tried = append(x.routing.request.Tried, x.ticket.Backend)
		if last.resp != nil && last.answer == nil {
			last, refusal = refusal, last
		}
		last.close()
	}
}

// decideRetry chooses the step after an attempt. It changes nothing.
func (x *exchange) decideRetry(o *outcome, attemptsLeft bool, broken int) step {
	r := &x.routing
	untried := func(b *router.Backend) bool {
		return b != x.ticket.Backend && b.Standing() != router.Draining && !slices.Contains(r.request.Tried, b)
	}
	switch {
	case !o.retryable(), o.spent, broken >= maxBrokenConnections:
		return noRetry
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
	return o.refused || o.engineLost()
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
