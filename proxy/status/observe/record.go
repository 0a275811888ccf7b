// Package observe defines the record of a finished request and the interfaces that receive it.
// Observers must not slow requests down, and never see a prompt.
//
// The access log and span tracing are subpackages, so that the proxy does not depend on the
// OpenTelemetry SDK. Package dashboard is another observer.
package observe

import (
	"net/http"
	"net/netip"
	"time"

	"kvca/router/plan"
	"kvca/router/query"
	"kvca/router/ticket"
	"kvca/state/chain"
)

// StatusClientGone is the status of a request whose client left before any response, as in nginx.
const StatusClientGone = 499

// The values of Record.End.
const (
	EndWhole   = "whole"
	EndRefused = "refused"
	EndAborted = "aborted"
	EndBroken  = "broken"
)

// Record describes one request. The request owns it, so an Observer must copy what it keeps.
type Record struct {
	// ID is the request's X-Request-Id.
	ID string
	// Trace is the id of the trace that the request belongs to, "" for none.
	Trace string
	// Client is the peer's address, or the one that a trusted proxy reports.
	Client netip.Addr
	// Endpoint comes from the table of endpoints, never from the client's path.
	Method, Endpoint string
	// Model is the real name. Alias is the client's name for it, if different, or the start of a
	// name that no backend serves.
	Model, Alias string
	// Tenant is "" without a keys file.
	Tenant string
	// Key is the fingerprint of the API key, "" without a valid one.
	Key string
	// KeyNote is the operator's note on that key, or "".
	KeyNote string
	// User is the person whom a trusted proxy has identified, or else the end user that the client
	// has specified, or "". It may be a personal detail, and only the header's size bounds it.
	User string
	// Began is when its headers had been read.
	Began time.Time
	// Duration runs to the last byte written and FirstByte to the backend's first, which for a
	// stream is its first output. Gateway runs to the first attempt, excluding Queued, the wait in
	// the queue. Each is 0 if not reached.
	Duration, FirstByte, Gateway, Queued time.Duration
	// Held is the part of Queued for which --session-wait has queued the turn.
	Held time.Duration
	// Status is 499 if the client left first. Code is the gateway's own error code, or "".
	Status int
	Code   string
	// BodyBytes is the size of the request's body.
	BodyBytes int64
	// Attempts is how many backends, or prefill/decode pairs, were tried.
	Attempts int
	// Retried is the latest attempt after which the request was to be sent again, nil for none.
	Retried *FailedAttempt
	// Sent runs to the start of the attempt that ended the request. It is 0 if there was none, even
	// if a retry got no backend.
	Sent time.Duration
	// LoadsModel says that the backend of that attempt had yet to load the model, as far as this
	// node knew.
	LoadsModel bool
	// Backlog is how many requests waited inside that backend's engine when this one was sent, or
	// else at the end of its wait for output. It may include this one, and is 0 if the engine does
	// not report it.
	Backlog int64
	// Usual is what the request's tokens take at its model's usual pace.
	Usual UsualTimes
	// Split is how the last attempt with a prefill/decode pair ended, one of a closed set; "" if
	// there was none.
	Split string
	// Prefill is how long a successful prefill request took, 0 without one.
	Prefill time.Duration
	// These token counts are the request's usage, over all its prompts and choices, even if it was
	// disconnected. Each is -1 if it is unknown, or if no engine has worked for the request.
	// CachedTokens is a part of PromptTokens.
	PromptTokens, CachedTokens, OutputTokens int64
	// A count is the engine's unless it is marked here as the gateway's estimate.
	PromptEstimated, OutputEstimated bool
	// Audio is the length of the request's recording, as its engine or else its file reports it; 0
	// if unknown.
	Audio time.Duration
	// Uncacheable says that the request has tokens and no use for a cache, such as embeddings,
	// reranking and a prompt that its engine truncates. It counts in no hit rate.
	Uncacheable bool
	// Account says what became of the prompt's tokens. It is zero without a response, and for an
	// uncacheable request.
	Account ticket.Account
	// Streamed is whether the response was a stream of events.
	Streamed bool
	// AsksForStream is whether the client has asked for a stream. It is false until the request is
	// sent.
	AsksForStream bool
	// Abandoned says that the client left during the response, and Broken that the backend did not
	// finish it. Status is then still the status of the response's start.
	Abandoned, Broken bool
	// End is how the last attempt ended. It is "" without an attempt, and for a WebSocket.
	End string
	// Decision is how it was routed, nil where no backend was chosen. It has no
	// candidates unless details were asked for.
	Decision *plan.Decision
	// Chunks counts the pieces of a stream.
	Chunks int64
	// Prompt is nil unless prompts were asked for, and engines cache this one.
	Prompt *Prompt
}

// The values of Unfinished.Stage.
const (
	StageHeld    = "held"
	StageQueued  = "queued"
	StageRunning = "running"
)

// Unfinished is a request that waits or runs. Its Record has what is known so far, and Duration is
// its age.
type Unfinished struct {
	Record
	Stage string
}

// UsualTimes are the times that a request's tokens take without any wait. Each is 0 without such
// tokens, and while the model's pace is unknown.
type UsualTimes struct {
	// Prefill is for the part of the prompt that was not cached.
	Prefill time.Duration
	// Hidden is for what was generated before a stream's first output, such as hidden reasoning.
	// Writing is for the rest of the response.
	Hidden, Writing time.Duration
}

// FailedAttempt is an attempt that has led to a retry. It never changes, so observers may keep it.
type FailedAttempt struct {
	Backend string
	// Status is the backend's, 0 without a response. Failure is one of a closed set, or "" if the
	// backend was not at fault.
	Status  int
	Failure string
	Took    time.Duration
	// Previous is the attempt before this one, nil for none.
	Previous *FailedAttempt
}

// Tokens is the sum of the prompt and the output, estimates included.
func (r *Record) Tokens() int64 { return max(r.PromptTokens, 0) + max(r.OutputTokens, 0) }

// MatchedTokens estimates the cached tokens of a prompt by the share of its blocks that the router
// has matched.
func MatchedTokens(promptTokens, matchedBlocks, chainBlocks int64) int64 {
	return promptTokens * matchedBlocks / max(chainBlocks, 1)
}

// CountsInHitRate reports whether the request can be cached, and its engine has said how much was.
func (r *Record) CountsInHitRate() bool {
	return !r.Uncacheable && r.PromptTokens > 0 && r.CachedTokens >= 0
}

// ReportedTokens returns the counts that are the engine's own, and -1 for any other.
func (r *Record) ReportedTokens() (prompt, output int64) {
	prompt, output = r.PromptTokens, r.OutputTokens
	if r.PromptEstimated {
		prompt = -1
	}
	if r.OutputEstimated {
		output = -1
	}
	return prompt, output
}

// Observer receives each finished request on that request's goroutine. It must not block.
type Observer interface {
	Ended(r *Record)
}

// Tracer begins spans.
type Tracer interface {
	// Start begins a request's span, continuing the trace in its headers.
	Start(r *http.Request, began time.Time) Span
}

// Span traces one request.
type Span interface {
	// TraceID is "" where the request is not sampled.
	TraceID() string
	// Attempt begins a child span for a backend and puts its context into h. It ends any open one.
	Attempt(backend string, h http.Header)
	// Attempted ends that span with the backend's status (or 0) and a failure from a closed set (or
	// "").
	Attempted(status int, failure string)
	// Prefill begins the child span of a prefill request, which may overlap an attempt's. Any
	// goroutine may call end, once, with the arguments of Attempted.
	Prefill(backend string, h http.Header) (end func(status int, failure string))
	// End closes the span.
	End(r *Record)
}

// SecondsBuckets are the buckets for a request's times, from a millisecond to ten minutes: a queued
// prefill may take minutes.
func SecondsBuckets() []float64 {
	return []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 120, 300, 600}
}

// Prompt is a request's prompt without its text. It does not change once the request has ended, so
// observers may keep it.
type Prompt struct {
	// Chain has a hash for each BlockSize bytes of the canonical byte representation (CBR), which
	// has Bytes in all. The CBR encodes all of a request that can change its prompt.
	Chain     []uint64
	BlockSize int
	Bytes     int64
	// Marks are the ends of the last messages, including those that fall on a block's end.
	Marks    []chain.Mark
	FollowUp bool
	Session  query.Session
}
