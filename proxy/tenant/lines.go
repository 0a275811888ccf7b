package tenant

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/state"
	"kvca/state/quota"
)

const (
	// maxLineLength bounds the requests that wait for one limit on this node, and maxWaiters the
	// requests that wait for all limits.
	maxLineLength, maxWaiters = 1024, 4096
	// retryEvery is how often the first waiter asks again. A request that ends on another node
	// wakes no waiter here.
	retryEvery = 20 * time.Millisecond
	// recheckEvery is how soon a waiter notices a revoked key or a changed limit.
	recheckEvery = 250 * time.Millisecond
)

// Wait describes a request that waits for its limits.
type Wait struct {
	Request  Request
	Deadline time.Time
	// Bytes is the memory that the request holds, and MaxBytes what all waiters may hold together.
	Bytes, MaxBytes int64
	// Recheck returns the request's tenant as it is now, or an error that ends the wait.
	Recheck func() (*Tenant, error)
}

// Await admits a request once its concurrency limits admit it. It follows a Refusal with MayWait,
// or a failed Permit.Resume. The error comes from ctx or from Wait.Recheck.
//
// Each limit has a line of waiters, in which the persons take turns. Only the first waiter asks for
// the limit, and a waiter holds no other limit that it has failed to get. A rate limit rejects the
// request as usual, unless it was admitted before its pause and the rate recovers in time.
func (l *Limiter) Await(ctx context.Context, p Permit, wait Wait) (*Refusal, error) {
	r := &wait.Request
	w := &waiter{wake: make(chan struct{}, 1), person: r.Person, bytes: wait.Bytes, goesFirst: p.wasPaused}
	defer l.lines.leave(w)
	timer := time.NewTimer(recheckEvery)
	defer timer.Stop()
	scope, verdict := Scope(-1), quota.Verdict{} // of the last rejection
	for {
		pause := recheckEvery
		if !l.lines.isBehind(w) {
			if scope, verdict = p.bookMissing(ctx, r, scope+1); verdict.OK {
				return nil, nil
			}
			if !l.keepWaiting(w, &wait, l.keyOf(scope, r), verdict) {
				break
			}
			pause = min(max(verdict.RetryAfter, retryEvery), recheckEvery)
		}
		if !time.Now().Before(wait.Deadline) {
			break
		}
		timer.Reset(min(pause, time.Until(wait.Deadline)))
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-w.wake:
		case <-timer.C:
		}
		var err error
		if r.Tenant, err = wait.Recheck(); err != nil {
			return nil, err
		}
	}
	l.lines.leave(w)
	return p.reject(ctx, scope, verdict, r), nil
}

// keepWaiting reports whether a request may wait for the limit with a key that has rejected it.
func (l *Limiter) keepWaiting(w *waiter, wait *Wait, key string, v quota.Verdict) bool {
	if v.Why == quota.Concurrency {
		return l.lines.join(w, key, wait.MaxBytes)
	}
	l.lines.leave(w)
	return w.goesFirst && v.RetryAfter < time.Until(wait.Deadline)
}

// lines has the waiters of each key in Quotas, in their order. The zero value has none.
type lines struct {
	waiters atomic.Int64 // of all lines, so that a node without any takes no lock

	mu    sync.Mutex
	byKey map[string][]*waiter
	bytes int64
}

type waiter struct {
	wake      chan struct{}
	person    Person
	bytes     int64
	goesFirst bool

	// key is the key of its line, or "". round orders the line: a person has one waiter in each
	// round.
	key   string
	round int
}

// join moves a waiter to a line, unless it is there already. It returns false if the line or the
// memory bound is full.
func (l *lines) join(w *waiter, key string, maxBytes int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.key == key {
		return true
	}
	l.remove(w)
	line := l.byKey[key]
	if !w.goesFirst && (len(line) >= maxLineLength || l.waiters.Load() >= maxWaiters || l.bytes+w.bytes > maxBytes) {
		return false
	}
	w.key, w.round = key, 0
	for i, other := range line {
		if i == 0 {
			w.round = other.round
		}
		if other.person == w.person && !w.goesFirst {
			w.round = other.round + 1
		}
	}
	position, _ := slices.BinarySearchFunc(line, w.round+1, func(other *waiter, round int) int { return other.round - round })
	if l.byKey == nil {
		l.byKey = make(map[string][]*waiter)
	}
	l.byKey[key] = slices.Insert(line, position, w)
	l.bytes += w.bytes
	l.waiters.Add(1)
	return true
}

// leave takes a waiter out of its line, if it is in one.
func (l *lines) leave(w *waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(w)
}

// remove is leave with l.mu held. It wakes the next waiter, for which a permit may be free too.
func (l *lines) remove(w *waiter) {
	if w.key == "" {
		return
	}
	position := slices.Index(l.byKey[w.key], w)
	line := slices.Delete(l.byKey[w.key], position, position+1)
	l.byKey[w.key] = line
	if len(line) == 0 {
		delete(l.byKey, w.key)
	} else if position == 0 {
		state.Wake(line[0].wake)
	}
	l.bytes -= w.bytes
	l.waiters.Add(-1)
	w.key = ""
}

// isBehind reports whether another waiter comes first.
func (l *lines) isBehind(w *waiter) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return w.key != "" && l.byKey[w.key][0] != w
}

func (l *lines) length(key string) int {
	if l.waiters.Load() == 0 {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.byKey[key])
}

// wakeFirst wakes a line's first waiter, since a permit has become free.
func (l *lines) wakeFirst(key string) {
	if l.waiters.Load() == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if line := l.byKey[key]; len(line) > 0 {
		state.Wake(line[0].wake)
	}
}
