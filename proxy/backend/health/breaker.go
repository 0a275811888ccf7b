package health

import (
	"time"

	"kvca/proxy/backend/upstream"
)

const (
	minBreakerBackoff = time.Second // how long a circuit breaker stays open the first time
	// MaxBreakerBackoff is how long it stays open at most.
	MaxBreakerBackoff = 4 * time.Second
)

// BreakerState says whether a circuit breaker lets requests pass.
type BreakerState uint8

// The states of a circuit breaker.
const (
	BreakerClosed BreakerState = iota
	BreakerOpen
	breakerHalfOpen // may be chosen; the next outcome decides
)

var breakerNames = [...]string{"closed", "open", "half-open"}

// String is the name in status.
func (s BreakerState) String() string { return breakerNames[s] }

// breaker is a backend's circuit breaker. It is a plain state machine: the caller holds the lock
// and passes the time.
//
// Failures count since the last success. Failures that a prompt may cause count toward opening only
// once prompts of two different chains have failed, so that one prompt that fails everywhere opens
// nothing. A chain is a fingerprint of a prompt. A trial is the next request that may test a
// backend which has failed.
type breaker struct {
	state          BreakerState
	failures       int
	chain          uint64 // the chain of the first failure
	backendAtFault bool   // another chain failed too, or no prompt can be the cause
	// client is the client of all the failures. It is "" if there are several, or if no client can
	// have caused one.
	client      string
	hasSurvived bool // the engine has passed a probe since the first of the failures
	backoff     time.Duration
	until       time.Time // it stays open, or gets no trial, at least until then
	failing     bool      // it should have opened, but too few backends would have remained
	lastClient  string    // while failing, the client whose failure set until
}

// recordClient notes whose request has failed, before recordFailure. It reports whether that client
// alone may have caused all failures.
func (b *breaker) recordClient(f upstream.Failure, client string) bool {
	if !dependsOnPrompt(f) || b.failures > 0 && client != b.client {
		client = ""
	}
	b.client = client
	return client != ""
}

// recordFailure counts a failure and reports whether the circuit breaker should open. The pool
// decides whether it does, since the pool keeps half of its backends in service.
func (b *breaker) recordFailure(f upstream.Failure, chain uint64, threshold int) bool {
	if b.state == BreakerOpen {
		return false
	}
	if b.failures == 0 {
		b.chain = chain
	}
	b.failures++
	b.backendAtFault = b.backendAtFault || chain != b.chain || !dependsOnPrompt(f)
	return b.shouldOpen(threshold)
}

// shouldOpen reports whether the failures so far are enough to open.
func (b *breaker) shouldOpen(threshold int) bool {
	return b.state != BreakerOpen && b.backendAtFault && (b.state == breakerHalfOpen || b.failures >= threshold)
}

// open ejects the backend for twice as long as the last time. spread, from 0 to 1, keeps the
// circuit breakers of a fleet from closing at the same time.
func (b *breaker) open(now time.Time, spread float64) {
	b.state = BreakerOpen
	b.backOff(now, spread)
}

func (b *breaker) backOff(now time.Time, spread float64) {
	b.backoff = min(max(2*b.backoff, minBreakerBackoff), MaxBreakerBackoff)
	b.until = now.Add(time.Duration((0.9 + 0.1*spread) * float64(b.backoff)))
}

// markFailing takes the place of open for a backend that must stay in service. Its next trial is
// due when an open circuit breaker's would be.
func (b *breaker) markFailing(client string, now time.Time, spread float64) {
	b.failing = true
	if !now.Before(b.until) {
		b.lastClient = client
		b.backOff(now, spread)
	}
}

// failsClient reports whether the backend is failing for a client, and no trial is due. The
// failures of one client say nothing about others. Among several, the client that failed last waits
// twice as long, or its bad requests could take every trial.
func (b *breaker) failsClient(client string, now time.Time) bool {
	switch {
	case !b.failing, b.client != "" && b.client != client:
		return false
	case b.client == "" && b.lastClient == client:
		return now.Before(b.until.Add(b.backoff))
	}
	return now.Before(b.until)
}

// due reports whether a probe may half-open the circuit breaker.
func (b *breaker) due(now time.Time) bool { return b.state == BreakerOpen && !now.Before(b.until) }

// halfOpen keeps the failures: one more opens it again.
func (b *breaker) halfOpen() { b.state = breakerHalfOpen }

// reset closes the circuit breaker and forgets its failures, as after a success or a restart.
func (b *breaker) reset() { *b = breaker{} }

// clean reports whether a success would change nothing.
func (b *breaker) clean() bool { return *b == breaker{} }

// dependsOnPrompt reports whether the prompt may be at fault rather than the backend, so that one
// prompt alone must not open a circuit breaker.
func dependsOnPrompt(f upstream.Failure) bool {
	return f == upstream.BadStatus || f == upstream.StreamFailure || f == upstream.HeaderTimeout
}
