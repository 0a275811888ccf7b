package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"kvca/internal/timing"
)

// cache holds the last good answer for each name in use.
type cache[T any] struct {
	background
	resolve func(ctx context.Context, name string) ([]T, error)

	mu     sync.Mutex
	closed bool
	names  map[string]*record[T]
}

// record is the cache entry of one name. The cache's lock guards it.
type record[T any] struct {
	answer  []T           // empty for none
	at      time.Time     // of the answer
	missing time.Time     // when servers began to answer NXDOMAIN, or zero
	failing bool          // the last lookup failed, so answer is stale
	err     error         // of the last lookup
	used    time.Time     // when it was last asked for
	lookup  chan struct{} // closed when the lookup under way ends; nil for none
	refresh *time.Timer   // starts the next one; nil for none
}

func newCache[T any](b background, ask func(context.Context, string) ([]T, error)) *cache[T] {
	return &cache[T]{background: b, resolve: ask, names: make(map[string]*record[T])}
}

// get returns the last good answer. Without one it waits for a lookup until ctx ends.
func (c *cache[T]) get(ctx context.Context, name string) ([]T, error) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil, fmt.Errorf("look up %s: %w", name, net.ErrClosed)
	}
	r := c.names[name]
	if r == nil && len(c.names) >= maxNames {
		c.mu.Unlock()
		return c.resolve(ctx, name)
	}
	if r == nil {
		r = new(record[T])
		c.names[name] = r
	}
	r.used = time.Now()
	if len(r.answer) > 0 {
		defer c.mu.Unlock()
		return r.answer, nil
	}
	ended := c.startLookup(name, r, c.urgent)
	c.mu.Unlock()
	select {
	case <-ended:
	case <-ctx.Done():
		return nil, fmt.Errorf("look up %s: name servers have not answered yet: %w", name, context.Cause(ctx))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.answer) > 0 {
		return r.answer, nil
	}
	return nil, r.err
}

// getFresh waits for a new lookup until ctx ends.
func (c *cache[T]) getFresh(ctx context.Context, name string) ([]T, error) {
	c.mu.Lock()
	r := c.names[name]
	if r == nil || c.closed {
		c.mu.Unlock()
		return c.get(ctx, name)
	}
	ended := c.startLookup(name, r, c.urgent)
	c.mu.Unlock()
	select {
	case <-ended:
		return c.get(ctx, name)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// startLookup begins a lookup unless one is running, and returns a channel that closes when it ends.
// permits limits concurrent lookups. The caller holds mu.
func (c *cache[T]) startLookup(name string, r *record[T], permits chan struct{}) <-chan struct{} {
	if r.lookup != nil {
		return r.lookup
	}
	if r.refresh != nil {
		r.refresh.Stop()
		r.refresh = nil
	}
	r.lookup = make(chan struct{})
	c.work.Go(func() {
		answer, err := c.lookUp(name, permits)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.storeResult(name, r, answer, err)
		close(r.lookup)
		r.lookup = nil
	})
	return r.lookup
}

func (c *cache[T]) lookUp(name string, permits chan struct{}) ([]T, error) {
	select {
	case permits <- struct{}{}:
		defer func() { <-permits }()
	case <-c.ctx.Done():
		return nil, net.ErrClosed
	}
	ctx, cancel := context.WithTimeout(c.ctx, Timeout)
	defer cancel()
	answer, err := c.resolve(ctx, name)
	if err == nil && len(answer) == 0 {
		err = &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return answer[:min(len(answer), maxAnswers)], err
}

// storeResult stores a lookup's result and schedules the next. A failure keeps the last good answer, until name servers have said for
// goneAfter without a break that the name does not exist. A name without an answer, or unused for unusedAfter, is dropped. The caller
// holds mu.
func (c *cache[T]) storeResult(name string, r *record[T], answer []T, err error) {
	now := time.Now()
	r.err = err
	switch {
	case err == nil:
		r.answer, r.at, r.missing = answer, now, time.Time{}
	case !NotFound(err):
		r.missing = time.Time{}
	case r.missing.IsZero():
		r.missing = now
	case now.Sub(r.missing) >= goneAfter:
		r.answer = nil
	}
	c.health.countLookup(err)
	c.setFailing(r, name, err != nil && len(r.answer) > 0)
	if c.closed || len(r.answer) == 0 || now.Sub(r.used) >= unusedAfter {
		c.drop(name, r)
		return
	}
	r.refresh = time.AfterFunc(timing.Jitter(refreshEvery), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.closed && c.names[name] == r {
			c.startLookup(name, r, c.refresh)
		}
	})
}

// forget drops a name's answer, unless it is so new that the caller's failure predates it.
func (c *cache[T]) forget(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.names[name]; r != nil && time.Since(r.at) >= freshFor {
		r.answer = nil
		c.setFailing(r, name, false)
		if r.lookup == nil {
			c.drop(name, r)
		}
	}
}

// drop takes a name out of the map. The cache is locked.
func (c *cache[T]) drop(name string, r *record[T]) {
	c.setFailing(r, name, false)
	if r.refresh != nil {
		r.refresh.Stop()
	}
	if c.names[name] == r {
		delete(c.names, name)
	}
}

func (c *cache[T]) setFailing(r *record[T], name string, failing bool) {
	if r.failing != failing {
		r.failing = failing
		c.health.setStale(name, failing, r.err)
	}
}

// close cancels scheduled lookups. Running ones end with the background context.
func (c *cache[T]) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for name, r := range c.names {
		c.drop(name, r)
	}
}

// NotFound reports whether name servers answered that the name or record does not exist.
func NotFound(err error) bool {
	var d *net.DNSError
	return errors.As(err, &d) && d.IsNotFound && !d.IsTemporary && !d.IsTimeout
}
