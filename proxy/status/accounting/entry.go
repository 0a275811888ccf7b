package accounting

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
	"kvca/router/plan"
	"kvca/router/queue/waitlist"
)

// Entry is a request in flight. The zero value is not open, and its methods do nothing. They belong
// to the request's goroutine.
type Entry struct {
	book   *Book
	pair   Pair
	class  int
	stream stream
	// index is the entry's index in Book.open, which Book.mu guards.
	index int
	// waitsSince is the time since the book's start, and at least 1. It is 0 while the request does
	// not wait.
	waitsSince atomic.Int64
	// heldSince is the same for the part of that wait in which the turn waits for session
	// admission.
	heldSince atomic.Int64
	// isOverLimit says that the request waits for its own limits, and so only concerns its user.
	isOverLimit atomic.Bool
	progress    progress
}

func (e *Entry) isFlex() bool { return e.class == waitlist.FlexClass }

// BeginWait counts the request as waiting in the gateway, until EndWait.
func (e *Entry) BeginWait() {
	if e.book != nil {
		e.waitsSince.CompareAndSwap(0, e.book.sinceStart())
	}
}

// EndWait ends what BeginWait has begun.
func (e *Entry) EndWait() { e.waitsSince.Store(0) }

// SetOverLimit is BeginWait and EndWait for a request that waits for its own limits.
func (e *Entry) SetOverLimit(isOver bool) {
	e.EndWait()
	e.isOverLimit.Store(isOver)
	if isOver {
		e.BeginWait()
	}
}

// Close ends what Book.Open has begun.
func (e *Entry) Close() {
	b := e.book
	if b == nil {
		return
	}
	e.book = nil
	b.mu.Lock()
	defer b.mu.Unlock()
	b.countStream(e)
	last := len(b.open) - 1
	b.open[last].index = e.index
	b.open[e.index] = b.open[last]
	b.open = slices.Delete(b.open, last, last+1)
}

// stream is the output of an Entry.
type stream struct {
	// tokens and took come from the last call of NoteLater.
	tokens, took atomic.Int64
	// usualPace is the duration of SetUsualPace.
	usualPace atomic.Int64
	// counted is the part of them that is in the book. Book.mu guards it.
	counted laterTokens
}

// NoteLater records all tokens that a stream has had so far. The number of tokens may fall, but
// what the book has counted stays.
func (e *Entry) NoteLater(l tokentime.Later) {
	if e.book == nil || e.isFlex() {
		return
	}
	e.stream.took.Store(int64(l.Took))
	e.stream.tokens.Store(l.Tokens)
}

// SetUsualPace sets the model's usual time per output token, or 0 if that is unknown.
func (e *Entry) SetUsualPace(perToken time.Duration) { e.stream.usualPace.Store(int64(perToken)) }

// progress is the part of a request's record that other goroutines may read while the request runs.
type progress struct {
	mu sync.Mutex
	progressFacts
}

// progressFacts are as in observe.Record.
type progressFacts struct {
	id, endpoint, model, alias, key, keyNote, user, backend string
	began                                                   time.Time
	gateway, queued, held, sent, firstByte                  time.Duration
	attempts                                                int
	retried                                                 *observe.FailedAttempt
	streamed, asksForStream                                 bool
}

// Publish makes the request's progress visible to Book.Unfinished. Call it before Book.Open, and
// after each step.
func (e *Entry) Publish(r *observe.Record) {
	facts := progressFacts{
		id: r.ID, endpoint: r.Endpoint, model: r.Model, alias: r.Alias, key: r.Key, keyNote: r.KeyNote, user: r.User, began: r.Began,
		gateway: r.Gateway, queued: r.Queued, held: r.Held, sent: r.Sent, firstByte: r.FirstByte,
		attempts: r.Attempts, retried: r.Retried, streamed: r.Streamed, asksForStream: r.AsksForStream,
	}
	if r.Sent > 0 && r.Decision != nil {
		facts.backend = r.Decision.Backend
	}
	e.progress.mu.Lock()
	e.progress.progressFacts = facts
	e.progress.mu.Unlock()
}

// SetHeld says whether the request's turn waits for session admission.
func (e *Entry) SetHeld(isHeld bool) {
	if isHeld && e.book != nil {
		e.heldSince.CompareAndSwap(0, e.book.sinceStart())
	} else {
		e.heldSince.Store(0)
	}
}

func (e *Entry) unfinished(now int64) observe.Unfinished {
	e.progress.mu.Lock()
	f := e.progress.progressFacts
	e.progress.mu.Unlock()
	u := observe.Unfinished{Stage: observe.StageRunning, Record: observe.Record{
		ID: f.id, Endpoint: f.endpoint, Model: f.model, Alias: f.alias, Key: f.key, KeyNote: f.keyNote, User: f.user, Began: f.began, Duration: time.Since(f.began),
		Gateway: f.gateway, Queued: f.queued, Held: f.held, Sent: f.sent, FirstByte: f.firstByte,
		Attempts: f.attempts, Retried: f.retried, Streamed: f.streamed, AsksForStream: f.asksForStream,
		PromptTokens: -1, CachedTokens: -1, OutputTokens: -1,
	}}
	if tokens := e.stream.tokens.Load(); tokens > 0 {
		u.OutputTokens = tokens
		u.OutputEstimated = true
		u.Usual.Writing = time.Duration(tokens * e.stream.usualPace.Load())
	}
	if e.pair.Tenant != NoTenant {
		u.Tenant = e.pair.Tenant
	}
	if f.backend != "" {
		u.Decision = &plan.Decision{Backend: f.backend}
	}
	switch waitsSince := e.waitsSince.Load(); {
	case f.sent == 0:
		u.Stage = observe.StageQueued
		if waitsSince > 0 {
			u.Queued += time.Duration(max(now-waitsSince, 0))
		}
	case waitsSince > 0: // for a connection to its backend
		u.Stage = observe.StageQueued
	}
	if since := e.heldSince.Load(); since > 0 {
		u.Stage = observe.StageHeld
		u.Held += time.Duration(max(now-since, 0))
	}
	return u
}
