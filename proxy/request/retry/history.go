package retry

import (
	"cmp"
	"net/http"
	"slices"
	"sync"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/crash"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/setup"
	"kvca/router/fleet"
)

// Service holds the limits that the retries of all calls share. It is safe for concurrent use.
type Service struct {
	// Crashes counts the engines that fail while serving a request.
	Crashes *crash.Detector
	budget  retryBudget
}

// NewService returns a service with an unused retry budget.
func NewService(e *setup.Env) *Service {
	return &Service{Crashes: crash.NewDetector(e.Pool, e.Logger, e.ReportCrash)}
}

// CountRequest adds a request that the gateway sends itself to the traffic on which the retry
// budget of 20 % is based.
func (s *Service) CountRequest(now time.Time) { s.budget.countRequest(now) }

// NewHistory returns the history of a call that has had no attempt.
func (s *Service) NewHistory() History { return History{service: s} }

// History lists the failed attempts of one call, over all of its models. Everything that the call
// avoids is derived from this list. It refers to no connection and not to the body. Config.Attempts
// and the fleet's models and context lengths bound it.
type History struct {
	service  *Service
	failures []failedAttempt
	trail    crash.Trail

	// fullModels are those whose queues have rejected the call, and queueRefusal is the first such
	// rejection.
	fullModels   []string
	queueRefusal error
}

// verdict says what a failed attempt has shown.
type verdict uint8

const (
	noVerdict        verdict = iota // nothing beyond the other fields of failedAttempt
	backendRefused                  // the engine returned an error
	backendLost                     // no response; the engine may still work on the request
	rankMissing                     // the engine lacks the rank that the gateway specified
	additionsRefused                // the gateway's rank or request id may be the cause
	usageRefused                    // the engine rejected the gateway's request for usage
	flexRefused                     // the engine has rejected the field service_tier
)

// failedAttempt is one entry of a history.
type failedAttempt struct {
	prompt   *prompt.Prompt
	source   *backend.Backend // nil if no engine was asked
	hadRank  bool
	wasSplit bool
	wasLate  bool // see attempt.Outcome.FailedLate

	verdict verdict
	// tried are the backends that failed the attempt. tooShort are the backends whose context is no
	// longer than the context that the prompt exceeded.
	tried, tooShort []*fleet.Backend
	endsSplitting   bool // later attempts are not disaggregated
	endsModel       bool // no backend of the prompt's model is left for the call

	// These describe a rejection without a known cause:
	blamed          bool // the pool counts the rejection against source
	causedAvoidance bool // the pool now steers similar requests away from source
	movedOn         bool // another engine was tried, to find out what is at fault

	err     error           // why the attempt has no response for the client
	refusal *EarlierRefusal // nil if the attempt left no error response
}

// EarlierRefusal is an engine's error response, kept in memory for the client in case nothing
// better comes.
type EarlierRefusal struct {
	Response *http.Response
	Cause    dialect.Cause
	// Prompt is the prompt for the model that rejected it.
	Prompt *prompt.Prompt
}

// latest returns the latest failed attempt that matches, or nil.
func (h *History) latest(matches func(*failedAttempt) bool) *failedAttempt {
	for i := len(h.failures) - 1; i >= 0; i-- {
		if matches(&h.failures[i]) {
			return &h.failures[i]
		}
	}
	return nil
}

// IsEmpty reports whether no attempt has failed.
func (h *History) IsEmpty() bool { return len(h.failures) == 0 }

// countedAttempts is the number of attempts that count toward Config.Attempts.
func (h *History) countedAttempts() (n int) {
	for i := range h.failures {
		if v := h.failures[i].verdict; v == backendRefused || v == backendLost {
			n++
		}
	}
	return n
}

// Barred returns the models and backends that the call can't use any longer.
func (h *History) Barred() (bar prompt.Barred) {
	bar.Models = slices.Clip(h.fullModels)
	for i := range h.failures {
		f := &h.failures[i]
		if f.endsModel {
			bar.Models = append(bar.Models, f.prompt.Parsed.Model)
		}
		if f.verdict == backendLost {
			bar.Backends = append(bar.Backends, f.tried...)
		}
	}
	bar.IsRetry = h.countedAttempts() > 0 || h.latest(func(f *failedAttempt) bool { return f.refusal != nil || f.tooShort != nil }) != nil
	return bar
}

// SendsBare reports whether attempts go without the gateway's request id, because an engine has
// rejected an addition.
func (h *History) SendsBare() bool {
	return h.latest(func(f *failedAttempt) bool { return f.verdict == rankMissing || f.verdict == additionsRefused }) != nil
}

// MayAskForUsage reports whether attempts may ask for the stream's usage, since no engine has
// rejected that.
func (h *History) MayAskForUsage() bool {
	return h.latest(func(f *failedAttempt) bool { return f.verdict == usageRefused }) == nil
}

// WasUsageRefusedBy reports whether b has rejected the request for the stream's usage.
func (h *History) WasUsageRefusedBy(b *backend.Backend) bool {
	return h.latest(func(f *failedAttempt) bool { return f.verdict == usageRefused && f.source == b }) != nil
}

// MaySendFlex reports whether attempts may keep the client's service tier "flex", since no engine
// has rejected it.
func (h *History) MaySendFlex() bool {
	return h.latest(func(f *failedAttempt) bool { return f.verdict == flexRefused }) == nil
}

// AdditionsRefusedBy returns the backend that has rejected the request with the gateway's additions
// without saying why, or nil. HadRank says whether a rank was among those additions.
func (h *History) AdditionsRefusedBy() (b *backend.Backend, hadRank bool) {
	if f := h.latest(func(f *failedAttempt) bool { return f.verdict == additionsRefused }); f != nil {
		return f.source, f.hadRank
	}
	return nil, false
}

// TooShortFor returns the backends that have rejected the prompt for its length, after which it was
// retried elsewhere.
func (h *History) TooShortFor(p *prompt.Prompt) (list []*backend.Backend) {
	for i := range h.failures {
		if f := &h.failures[i]; f.prompt == p && f.tooShort != nil {
			list = append(list, f.source)
		}
	}
	return list
}

// HasMovedOn reports whether the request has left an engine after a rejection without a known
// cause. A request does that once.
func (h *History) HasMovedOn() bool {
	return h.latest(func(f *failedAttempt) bool { return f.movedOn }) != nil
}

// FollowsLateFailure reports whether a backend other than b has failed the request late.
func (h *History) FollowsLateFailure(b *backend.Backend) bool {
	return h.latest(func(f *failedAttempt) bool { return f.wasLate && f.source != b }) != nil
}

// CancelRetry notes that the latest failed attempt is the last one after all, so its response does
// not count as an earlier rejection.
func (h *History) CancelRetry() { h.failures[len(h.failures)-1].refusal = nil }

// LastRefusal returns the latest error response of the client's own model after which the request
// was tried again, or nil.
func (h *History) LastRefusal() *EarlierRefusal {
	if f := h.latest(func(f *failedAttempt) bool { return f.refusal != nil && f.prompt.FallbackFor() == "" }); f != nil {
		return f.refusal
	}
	return nil
}

// LastError returns the rejection of the first queue that has overflowed, or else why the latest
// attempt at the client's own model got no response. It is nil without either.
func (h *History) LastError() error {
	if h.queueRefusal != nil {
		return h.queueRefusal
	}
	if f := h.latest(func(f *failedAttempt) bool { return f.err != nil && f.prompt.FallbackFor() == "" }); f != nil {
		return f.err
	}
	return nil
}

// WithheldRefusal returns the error that the client gets in place of the latest attempt's response,
// or nil.
func (h *History) WithheldRefusal() error {
	if n := len(h.failures); n > 0 && (h.failures[n-1].err == prompt.ErrLongerContextAway || h.failures[n-1].err == errFieldRejected) {
		return h.failures[n-1].err
	}
	return nil
}

// Overflow notes that the queue of the prompt's model has rejected the call, which goes on to a
// fallback and does not come back.
func (h *History) Overflow(p *prompt.Prompt, refusal error) {
	h.fullModels = append(h.fullModels, p.Parsed.Model)
	h.queueRefusal = cmp.Or(h.queueRefusal, refusal)
}

// LeaveModel notes that a waiter leaves the queue of the prompt's model. If the call has tried all
// backends of that model, the call does not come back to it.
func (h *History) LeaveModel(p *prompt.Prompt) {
	var c Candidates
	c.Open(p, h)
	c.ReadFleet()
	if c.hasTriedAll() {
		h.failures[len(h.failures)-1].endsModel = true
	}
}

// Retries may be 20 % of the traffic, so that they do not overload a fleet that is in trouble. A
// quiet gateway may always make ten a second.
const (
	retryShare   = 0.2
	RetryFloor   = 10 // per second
	RetrySeconds = 10 // the window
	// clientErrorHeadroom is the part of the budget that requests can't use if their clients may be
	// at fault.
	clientErrorHeadroom = 0.5
)

// retryBudget counts requests and retries over the last seconds. The zero value
// is ready.
type retryBudget struct {
	mu      sync.Mutex
	seconds [RetrySeconds]struct {
		at                int64
		requests, retries int
	}
}

func (b *retryBudget) bucketAt(now time.Time) int {
	at := now.Unix()
	i := int(at % RetrySeconds)
	if b.seconds[i].at != at {
		b.seconds[i].at, b.seconds[i].requests, b.seconds[i].retries = at, 0, 0
	}
	return i
}

func (b *retryBudget) countRequest(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seconds[b.bucketAt(now)].requests++
}

// allow counts one retry if the window's budget has capacity for it, or if must is set. headroom is
// the fraction of the budget that must stay free.
func (b *retryBudget) allow(now time.Time, headroom float64, must bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	current := b.bucketAt(now)
	requests, retries := 0, 0
	for _, s := range b.seconds {
		if now.Unix()-s.at < RetrySeconds {
			requests += s.requests
			retries += s.retries
		}
	}
	if !must && float64(retries) >= (1-headroom)*max(retryShare*float64(requests), RetryFloor*RetrySeconds) {
		return false
	}
	b.seconds[current].retries++
	return true
}
