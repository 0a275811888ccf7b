package backend

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"kvca/router"
)

// Scope names the requests that avoid a backend which is in service for all others. Scopes are
// compared as a whole; unused fields stay zero.
type Scope struct {
	Path        string // requests for this path
	Credentials uint64 // requests with the credentials of this hash
	Client      string // requests of this tenant or address
	LongPrompts string // prompts for this model that exceed the backend's context
}

const (
	// missingPathTime is how long an engine counts as lacking a path: an update may bring it.
	missingPathTime = time.Minute
	// maxAvoided bounds the pairs of scope and backend. Further ones are not noted.
	maxAvoided = 4096
	// avoidSweep is the time between two removals of expired pairs.
	avoidSweep = time.Second
)

// avoidList remembers which backends refuse which requests. A backend that refuses at once has the
// least load, so it would draw most of them.
type avoidList struct {
	pairs atomic.Int32 // written under mu

	mu        sync.Mutex
	until     map[Scope]map[*router.Backend]time.Time
	nextSweep time.Time
}

// Avoid notes for a time that the requests of a scope should go to other backends.
func (p *Pool) Avoid(b *router.Backend, s Scope, lasts time.Duration) {
	l, now := &p.avoided, time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	until, known := l.until[s][b]
	if !known {
		if l.pairs.Load() >= maxAvoided {
			return
		}
		l.pairs.Add(1)
	}
	if l.until[s] == nil {
		l.until[s] = make(map[*router.Backend]time.Time, 1)
	}
	l.until[s][b] = now.Add(max(lasts, until.Sub(now)))
}

// MayHaveAvoided is false if Avoided is empty for every scope. It takes no lock.
func (p *Pool) MayHaveAvoided() bool { return p.avoided.pairs.Load() > 0 }

// Avoided returns a new list of the backends that requests in any of the scopes should avoid.
func (p *Pool) Avoided(scopes ...Scope) (list []*router.Backend) {
	l, now := &p.avoided, time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	for _, s := range scopes {
		for b, until := range l.until[s] {
			if now.Before(until) {
				list = append(list, b)
			}
		}
	}
	return list
}

// removeExpired does its work once in avoidSweep. l.mu is held.
func (l *avoidList) removeExpired(now time.Time) {
	if now.Before(l.nextSweep) {
		return
	}
	l.nextSweep = now.Add(avoidSweep)
	pairs := 0
	for s, backends := range l.until {
		maps.DeleteFunc(backends, func(_ *router.Backend, until time.Time) bool { return !now.Before(until) })
		pairs += len(backends)
		if len(backends) == 0 {
			delete(l.until, s)
		}
	}
	l.pairs.Store(int32(pairs))
}

// ReportMissingPath notes for a minute that a backend has no such path.
func (p *Pool) ReportMissingPath(b *router.Backend, path string) {
	p.Avoid(b, Scope{Path: path}, missingPathTime)
}

// BackendsWithoutPath are the backends that have no such path, as far as that is known.
func (p *Pool) BackendsWithoutPath(path string) []*router.Backend {
	if !p.MayHaveAvoided() {
		return nil
	}
	return p.Avoided(Scope{Path: path})
}
