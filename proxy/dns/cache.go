package dns

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// cache holds the last good answer for each name in use.
type cache[T any] struct {
	background
	ask func(ctx context.Context, name string) ([]T, error)

	mu     sync.Mutex
	closed bool
	names  map[string]*record[T]
}

// record is what is known of one name. The cache's lock guards it.
type record[T any] struct {
	answer  []T           // empty for none
	at      time.Time     // of the answer
	missing time.Time     // since when servers say that there is no such name; zero if they don't
	failing bool          // the last lookup failed, the answer is one from before
	err     error         // of the last lookup
	used    time.Time     // when it was last asked for
	lookup  chan struct{} // closed when the lookup under way ends; nil for none
	refresh *time.Timer   // starts the next one; nil for none
}

func newCache[T any](b background, ask func(context.Context, string) ([]T, error)) *cache[T] {
	return &cache[T]{background: b, ask: ask, names: make(map[string]*record[T])}
}

// get returns the last good answer, or waits for a lookup as long as ctx.
func (c *cache[T]) get(ctx context.Context, name string) ([]T, error) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil, fmt.Errorf("look up %s: %w", name, net.ErrClosed)
	}
	r := c.names[name]
	if r == nil && len(c.names) >= maxNames {
		c.mu.Unlock()
		return c.ask(ctx, name)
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
	ended := c.start(name, r, c.urgent)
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

// renewed waits for a new answer, as long as ctx.
func (c *cache[T]) renewed(ctx context.Context, name string) ([]T, error) {
	c.mu.Lock()
	r := c.names[name]
	if r == nil || c.closed {
		c.mu.Unlock()
		return c.get(ctx, name)
	}
	ended := c.start(name, r, c.urgent)
	c.mu.Unlock()
	select {
	case <-ended:
		return c.get(ctx, name)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// start begins a lookup, unless one is under way, and returns what is closed at its end.
// The cache is locked. places bounds how many there are at once.
func (c *cache[T]) start(name string, r *record[T], places chan struct{}) <-chan struct{} {
	if r.lookup != nil {
		return r.lookup
	}
	if r.refresh != nil {
		r.refresh.Stop()
		r.refresh = nil
	}
	r.lookup = make(chan struct{})
	c.work.Go(func() {
		answer, err := c.lookUp(name, places)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.take(name, r, answer, err)
		close(r.lookup)
		r.lookup = nil
	})
	return r.lookup
}

func (c *cache[T]) lookUp(name string, places chan struct{}) ([]T, error) {
	select {
	case places <- struct{}{}:
		defer func() { <-places }()
	case <-c.ctx.Done():
		return nil, net.ErrClosed
	}
	ctx, cancel := context.WithTimeout(c.ctx, Timeout)
	defer cancel()
	answer, err := c.ask(ctx, name)
	if err == nil && len(answer) == 0 {
		err = &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return answer[:min(len(answer), maxAnswers)], err
}

// take takes in what a lookup came to, and plans the next one. The cache is locked.
func (c *cache[T]) take(name string, r *record[T], answer []T, err error) {
	now := time.Now()
	r.err = err
	switch {
	case err == nil:
		r.answer, r.at, r.missing = answer, now, time.Time{}
	case !notFound(err):
		r.missing = time.Time{}
	case r.missing.IsZero():
		r.missing = now
	case now.Sub(r.missing) >= goneAfter:
		r.answer = nil
	}
	c.health.looked(err)
	c.setFailing(r, name, err != nil && len(r.answer) > 0)
	if c.closed || len(r.answer) == 0 || now.Sub(r.used) >= unusedAfter {
		c.drop(name, r)
		return
	}
	r.refresh = time.AfterFunc(jitter(refreshEvery), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.closed && c.names[name] == r {
			c.start(name, r, c.refresh)
		}
	})
}

// forget drops what is known of a name, unless name servers have just said so: a failure
// from before that answer is no reason to ask them again.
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
		c.health.stale(name, failing, r.err)
	}
}

// close ends what is planned. Lookups under way end with the background's context.
func (c *cache[T]) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for name, r := range c.names {
		c.drop(name, r)
	}
}

// notFound is whether name servers say that there is no such name or record.
func notFound(err error) bool {
	var d *net.DNSError
	return errors.As(err, &d) && d.IsNotFound && !d.IsTemporary && !d.IsTimeout
}

// jitter keeps names out of step: 0.9 to 1.1 times d.
func jitter(d time.Duration) time.Duration {
	return time.Duration((0.9 + 0.2*rand.Float64()) * float64(d))
}
