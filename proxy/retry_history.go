package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/crash"
	"kvca/router"
)

// retryService holds the limits that the retries of all calls share. It is safe for concurrent use.
type retryService struct {
	// crashes counts the engines that fail under a request.
	crashes *crash.Detector
	budget  retryBudget
}

// newRetryService returns a service with an unused retry budget.
func newRetryService(e *env) *retryService {
	return &retryService{crashes: crash.NewDetector(e.Pool, e.Logger)}
}

// countRequest adds a request that the gateway sends itself to the traffic of which retries may be a fifth.
func (s *retryService) countRequest(now time.Time) { s.budget.countRequest(now) }

// newHistory returns the history of a call that has had no attempt.
func (s *retryService) newHistory() history { return history{service: s} }

// history lists the failed attempts of one call, over all of its models. Everything that the call avoids is derived from
// this list. It refers to no connection and not to the body. Config.Attempts and the fleet's models and context lengths bound it.
type history struct {
	service  *retryService
	failures []failedAttempt
	victims  crash.Victims
}

// verdict says what a failed attempt has shown.
type verdict uint8

const (
	noVerdict        verdict = iota // nothing beyond the other fields of failedAttempt
	backendRefused                  // the engine has answered with an error
	backendLost                     // the engine gave no answer, and may still work on the request
	rankMissing                     // the engine lacks the data-parallel rank that the gateway has named
	additionsRefused                // the gateway's rank or request id may have caused the engine's refusal
)

// failedAttempt is one entry of a history.
type failedAttempt struct {
	prompt   *modelPrompt
	source   *backend.Backend // nil if no engine was asked
	hadRank  bool
	wasSplit bool

	verdict verdict
	// tried have failed the attempt, and tooShort have no longer context than the engine that found the prompt too long.
	tried, tooShort []*router.Backend
	endsSplitting   bool // later attempts with this prompt are sent whole
	endsModel       bool // no backend of the prompt's model is left for the call

	// Of a refusal without a known cause:
	blamed          bool // the pool counts the refusal against source
	causedAvoidance bool // the refusal made the pool steer similar requests away from source
	movedOn         bool // the request went to another engine, to show whose fault the refusal was

	refusal *earlierRefusal // nil if the attempt left no error response
}

// earlierRefusal is an engine's error response, kept in memory for the client in case nothing better comes.
type earlierRefusal struct {
	response *http.Response
	cause    backend.Cause
	// prompt is that of the model which has refused.
	prompt *modelPrompt
}

// latest returns the latest failed attempt that matches, or nil.
func (h *history) latest(matches func(*failedAttempt) bool) *failedAttempt {
	for i := len(h.failures) - 1; i >= 0; i-- {
		if matches(&h.failures[i]) {
			return &h.failures[i]
		}
	}
	return nil
}

// isEmpty reports whether no attempt has failed.
func (h *history) isEmpty() bool { return len(h.failures) == 0 }

// countedAttempts is the number of attempts that count toward Config.Attempts.
func (h *history) countedAttempts() (n int) {
	for i := range h.failures {
		if v := h.failures[i].verdict; v == backendRefused || v == backendLost {
			n++
		}
	}
	return n
}

// barred returns the models and backends that the call can't use any longer.
func (h *history) barred() (bar barred) {
	for i := range h.failures {
		f := &h.failures[i]
		if f.endsModel {
			bar.models = append(bar.models, f.prompt.parsed.Model)
		}
		if f.verdict == backendLost {
			bar.backends = append(bar.backends, f.tried...)
		}
	}
	bar.isRetry = h.countedAttempts() > 0
	return bar
}

// sendsBare reports whether attempts go without a request id of the gateway's, because an engine has refused an addition.
func (h *history) sendsBare() bool {
	return h.latest(func(f *failedAttempt) bool { return f.verdict == rankMissing || f.verdict == additionsRefused }) != nil
}

// additionsRefusedBy returns the backend that has refused the request with the gateway's additions and not said why, or nil.
// hadRank says whether a rank was among those additions.
func (h *history) additionsRefusedBy() (b *backend.Backend, hadRank bool) {
	if f := h.latest(func(f *failedAttempt) bool { return f.verdict == additionsRefused }); f != nil {
		return f.source, f.hadRank
	}
	return nil, false
}

// hasMovedOn reports whether the request has left an engine after a refusal without a known cause. A request does that once.
func (h *history) hasMovedOn() bool {
	return h.latest(func(f *failedAttempt) bool { return f.movedOn }) != nil
}

// lastRefusal returns the latest error response after which the request was tried again, or nil.
func (h *history) lastRefusal() *earlierRefusal {
	if f := h.latest(func(f *failedAttempt) bool { return f.refusal != nil }); f != nil {
		return f.refusal
	}
	return nil
}

// mayCrashEngines reports whether so many engines have failed under the request that its client must not retry.
func (h *history) mayCrashEngines() bool { return h.victims.AtLimit() }

// leaveModel notes that a waiter leaves the queue of the prompt's model. If the call has tried all backends of that model,
// the call does not come back to it.
func (h *history) leaveModel(p *modelPrompt) {
	var c candidates
	c.open(p, h)
	c.readFleet()
	if c.hasTriedAll() {
		h.failures[len(h.failures)-1].endsModel = true
	}
}
