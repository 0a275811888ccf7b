package backend

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router/fleet"
)

// Scope selects the requests that avoid a backend which is in service for all others. Scopes are
// compared as a whole; unused fields stay zero.
type Scope struct {
	Path        string // requests for this path
	Credentials uint64 // requests with the credentials of this hash
	Client      string // requests of this tenant or address
	LongPrompts string // prompts for this model that exceed the backend's context
	Model       string // requests for this model
	// Kind, alone or with Client, selects requests that the backend keeps rejecting for no known
	// cause.
	Kind RequestKind
}

const (
	// missingPathTime is how long an engine counts as lacking a path. An update may add the path.
	missingPathTime = time.Minute
	// maxAvoided bounds the pairs of scope and backend. Further pairs are not recorded.
	maxAvoided = 4096
	// avoidSweep is the time between two removals of expired pairs.
	avoidSweep = time.Second
)

// avoidList remembers which backends reject which requests. A backend that rejects at once has the
// least load, so it would draw most of them.
type avoidList struct {
	pairs atomic.Int32 // written under mu
	// servedAt has the time.Time of the last response for each modelPath, if that response came
	// while pairs was above 0. It is bounded by the base models times the endpoints.
	servedAt sync.Map

	mu        sync.Mutex
	entries   map[Scope]map[*fleet.Backend]avoidEntry
	nextSweep time.Time
}

type avoidEntry struct {
	until  time.Time
	reason avoidReason
}

// Avoid records that, for a while, the requests of a scope should go to other backends. Status, the
// log and metrics show it.
func (p *Pool) Avoid(b *fleet.Backend, s Scope, lasts time.Duration) {
	p.avoid(b, s, s.usualReason(), lasts)
}

func (p *Pool) avoid(facts *fleet.Backend, s Scope, reason avoidReason, lasts time.Duration) {
	now := time.Now()
	entry := avoidEntry{until: now.Add(lasts), reason: reason}
	before, noted := p.avoided.add(facts, s, entry, now)
	began := !now.Before(before.until)
	if noted && began {
		p.reportChoices()
		p.reportEndOfAvoidance(facts, s)
	}
	b := p.Of(facts)
	if b == nil || !noted {
		return
	}
	if began {
		b.count.avoided[reason].Add(1)
	}
	b.mu.Lock()
	isNews := b.avoidReports.add(s, entry, now)
	b.mu.Unlock()
	level := slog.LevelWarn
	if reason == avoidShortContext { // a fleet may mix lengths on purpose
		level = slog.LevelInfo
	}
	if isNews {
		p.log.Log(context.Background(), level, "some requests avoid a backend", "backend", b.config.ID, "reason", reason.String(), "detail", reason.describe(s))
	}
}

// add stores the entry, unless the list is full or has one for the pair that lasts longer. It
// returns the pair's earlier entry.
func (l *avoidList) add(b *fleet.Backend, s Scope, e avoidEntry, now time.Time) (before avoidEntry, noted bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	before, known := l.entries[s][b]
	if before.until.After(e.until) || !known && l.pairs.Load() >= maxAvoided {
		return before, false
	}
	if !known {
		l.pairs.Add(1)
	}
	if l.entries[s] == nil {
		l.entries[s] = make(map[*fleet.Backend]avoidEntry, 1)
	}
	l.entries[s][b] = e
	return before, true
}

// expire ends the pair's entry, if it has that reason.
func (l *avoidList) expire(b *fleet.Backend, s Scope, reason avoidReason) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e, known := l.entries[s][b]; known && e.reason == reason {
		l.entries[s][b] = avoidEntry{reason: reason}
	}
}

// MayHaveAvoided is false if Avoided is empty for every scope. It takes no lock.
func (p *Pool) MayHaveAvoided() bool { return p.avoided.pairs.Load() > 0 }

// Avoided returns a new list of the backends that requests in any of the scopes should avoid.
func (p *Pool) Avoided(scopes ...Scope) (list []*fleet.Backend) {
	l, now := &p.avoided, time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	for _, s := range scopes {
		for b, e := range l.entries[s] {
			if now.Before(e.until) {
				list = append(list, b)
			}
		}
	}
	return list
}

// AvoidReason returns the Avoidance.Reason of the first of the scopes that avoids b, or "".
func (p *Pool) AvoidReason(b *fleet.Backend, scopes ...Scope) string {
	l := &p.avoided
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range scopes {
		if e := l.entries[s][b]; time.Now().Before(e.until) {
			return e.reason.String()
		}
	}
	return ""
}

// removeExpired runs at most once per avoidSweep. l.mu is held.
func (l *avoidList) removeExpired(now time.Time) {
	if now.Before(l.nextSweep) {
		return
	}
	l.nextSweep = now.Add(avoidSweep)
	pairs := 0
	for s, backends := range l.entries {
		maps.DeleteFunc(backends, func(_ *fleet.Backend, e avoidEntry) bool { return !now.Before(e.until) })
		pairs += len(backends)
		if len(backends) == 0 {
			delete(l.entries, s)
		}
	}
	l.pairs.Store(int32(pairs))
}

// ReportMissingPath notes for a minute that a backend has no such path.
func (p *Pool) ReportMissingPath(b *fleet.Backend, path string) {
	p.Avoid(b, Scope{Path: path}, missingPathTime)
}

// BackendsWithoutPath are the backends that have no such path, as far as that is known.
func (p *Pool) BackendsWithoutPath(path string) []*fleet.Backend {
	if !p.MayHaveAvoided() {
		return nil
	}
	return p.Avoided(Scope{Path: path})
}

// modelPath is an endpoint of a base model.
type modelPath struct{ model, path string }

// hasServed reports whether any backend of the models has recently served a path. A path that all
// engines lack is not the fault of one.
func (l *avoidList) hasServed(models []string, path string) bool {
	return path != "" && slices.ContainsFunc(models, func(model string) bool {
		at, served := l.servedAt.Load(modelPath{model, path})
		return served && time.Since(at.(time.Time)) < missingPathTime
	})
}

// avoidReason says why the requests of a scope avoid a backend.
type avoidReason uint8

const (
	avoidClientFailures avoidReason = iota
	avoidQueueFull
	avoidKeyRefused
	avoidMissingPath
	avoidShortContext
	avoidSkipped
	avoidRefusing
	avoidModelFailures
	avoidOtherModel
	avoidReasons
)

var avoidReasonNames = [avoidReasons]string{
	"client_failures", "queue_full", "key_refused", "missing_path", "short_context", "skipped", "refusing", "model_failures", "other_model",
}

// String is the name used in status, logs and metrics.
func (r avoidReason) String() string { return avoidReasonNames[r] }

// usualReason is the reason that the scope's fields imply.
func (s Scope) usualReason() avoidReason {
	switch {
	case s.Kind != RequestKind{}:
		return avoidRefusing
	case s.Model != "":
		return avoidModelFailures
	case s.LongPrompts != "":
		return avoidShortContext
	case s.Credentials != 0:
		return avoidKeyRefused
	case s.Path != "":
		return avoidMissingPath
	}
	return avoidClientFailures
}

// describe says which requests avoid a backend, and why.
func (r avoidReason) describe(s Scope) string {
	switch r {
	case avoidClientFailures:
		return fmt.Sprintf("requests of the client %s keep failing there: read the engine's log", s.Client)
	case avoidQueueFull:
		return fmt.Sprintf("its queue is full for requests to %s: add engines, or set --max-active", s.Path)
	case avoidKeyRefused:
		return fmt.Sprintf("it rejects the credentials of some requests to %s", s.Path)
	case avoidSkipped:
		return fmt.Sprintf("the data plane sends requests to %s elsewhere: it lacks this endpoint, or retries after its failures", s.Path)
	case avoidRefusing:
		return fmt.Sprintf("it keeps rejecting %s, which other engines serve", s.Kind)
	case avoidModelFailures:
		return fmt.Sprintf("it can't load or run the model %s", s.Model)
	case avoidOtherModel:
		return fmt.Sprintf("it serves requests for %s with another model", s.Model)
	case avoidMissingPath:
		return fmt.Sprintf("it has no path %s", s.Path)
	}
	return fmt.Sprintf("its context is too short for some prompts for %s", s.LongPrompts)
}

// Avoidance says that some requests go to other backends, although this one is in service.
type Avoidance struct {
	// Reason is client_failures, queue_full, key_refused, missing_path, short_context, skipped,
	// rejecting, model_failures or other_model.
	Reason string `json:"reason"`
	// Detail describes which requests were affected last.
	Detail string `json:"detail"`
}

const (
	// avoidLogGap is the least time between two log lines about one backend and reason.
	avoidLogGap = time.Minute
	// leastAvoidShown is how long status and metrics show even the briefest avoidance, so that an
	// operator or a scrape sees it.
	leastAvoidShown = 30 * time.Second
)

// avoidReport is what is shown of one reason to avoid a backend.
type avoidReport struct {
	latest   Scope
	until    time.Time // it is not shown afterwards
	loggedAt time.Time
}

// avoidReports has a backend's avoidReport for each reason. Backend.mu guards it.
type avoidReports [avoidReasons]avoidReport

// add records that a scope avoids the backend until a time, and reports whether to log that.
func (a *avoidReports) add(s Scope, e avoidEntry, now time.Time) (isNews bool) {
	r := &a[e.reason]
	r.latest = s
	r.until = latest(r.until, latest(e.until, now.Add(leastAvoidShown)))
	isNews = now.Sub(r.loggedAt) >= avoidLogGap
	if isNews {
		r.loggedAt = now
	}
	return isNews
}

// shown lists the reasons that status shows at a time.
func (a *avoidReports) shown(now time.Time) (list []Avoidance) {
	for reason := range avoidReasons {
		if r := &a[reason]; now.Before(r.until) {
			list = append(list, Avoidance{Reason: reason.String(), Detail: reason.describe(r.latest)})
		}
	}
	return list
}
