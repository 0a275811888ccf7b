package accounting

import (
	"sync"
	"time"

	"kvca/proxy/status/observe"
	"kvca/router/plan"
)

// progress is the part of a request's record that other goroutines may read while the request runs.
type progress struct {
	mu sync.Mutex
	progressFacts
}

// progressFacts are as in observe.Record.
type progressFacts struct {
	id, endpoint, model, alias, key, user, backend string
	began                                          time.Time
	gateway, queued, held, sent, firstByte         time.Duration
	attempts                                       int
	retried                                        *observe.FailedAttempt
	streamed                                       bool
}

// Publish shows how far the request has come to Book.Unfinished. Call it before Book.Open, and after each step.
func (e *Entry) Publish(r *observe.Record) {
	facts := progressFacts{
		id: r.ID, endpoint: r.Endpoint, model: r.Model, alias: r.Alias, key: r.Key, user: r.User, began: r.Began,
		gateway: r.Gateway, queued: r.Queued, held: r.Held, sent: r.Sent, firstByte: r.FirstByte,
		attempts: r.Attempts, retried: r.Retried, streamed: r.Streamed,
	}
	if r.Sent > 0 && r.Decision != nil {
		facts.backend = r.Decision.Backend
	}
	e.progress.mu.Lock()
	e.progress.progressFacts = facts
	e.progress.mu.Unlock()
}

// SetHeld says whether the request's turn is held.
func (e *Entry) SetHeld(isHeld bool) {
	if isHeld && e.book != nil {
		e.heldSince.Store(e.book.sinceStart())
	} else {
		e.heldSince.Store(0)
	}
}

// sinceStart returns the time for an Entry's atomic fields.
func (b *Book) sinceStart() int64 { return max(int64(time.Since(b.started)), 1) }

// Unfinished returns the requests that wait or run.
func (b *Book) Unfinished() []observe.Unfinished {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := make([]observe.Unfinished, len(b.open))
	for i, e := range b.open {
		list[i] = e.unfinished(b.sinceStart())
	}
	return list
}

func (e *Entry) unfinished(now int64) observe.Unfinished {
	e.progress.mu.Lock()
	f := e.progress.progressFacts
	e.progress.mu.Unlock()
	u := observe.Unfinished{Stage: observe.StageRunning, Record: observe.Record{
		ID: f.id, Endpoint: f.endpoint, Model: f.model, Alias: f.alias, Key: f.key, User: f.user, Began: f.began, Duration: time.Since(f.began),
		Gateway: f.gateway, Queued: f.queued, Held: f.held, Sent: f.sent, FirstByte: f.firstByte,
		Attempts: f.attempts, Retried: f.retried, Streamed: f.streamed, PromptTokens: -1, CachedTokens: -1, OutputTokens: -1,
	}}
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
