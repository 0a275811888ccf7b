package upstream

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"slices"
	"sync"
	"time"
)

// http1Pool holds the plain HTTP/1.1 connections to one backend. A request is written and read on
// its caller's goroutine. http.Transport has two more goroutines for each connection, and handing
// a short request between them takes a fifth of the gateway's CPU time.
type http1Pool struct {
	dial          DialFunc
	address       string
	idleTimeout   time.Duration
	headerTimeout time.Duration // 0 for none
	// inUse has an element for each request. A request dials only if no connection is idle, so
	// the capacity bounds all connections.
	inUse chan struct{}

	mu       sync.Mutex
	idle     []*http1Conn // oldest first
	timerSet bool         // closeExpired is due within idleTimeout
	closing  bool         // no connection is kept until the next request
}

// roundTrip sends the request and returns its response. If a reused connection fails before its
// answer, another takes over, provided that nothing was sent or the method is GET. Of an
// httptrace.ClientTrace in ctx it calls GetConn and WroteRequest.
func (p *http1Pool) roundTrip(ctx context.Context, e *roundTrip) (*http.Response, error) {
	head := headBuffers.Get().(*[]byte)
	defer headBuffers.Put(head)
	var err error
	if *head, err = e.appendHead((*head)[:0]); err != nil {
		return nil, err
	}
	trace := httptrace.ContextClientTrace(ctx)
	for {
		if trace != nil && trace.GetConn != nil {
			trace.GetConn(p.address)
		}
		e.gotAt = time.Time{}
		c, err := p.get(ctx)
		if err != nil {
			return nil, err
		}
		e.setConnection(c.timedConn, !c.idleSince.IsZero())
		call := &http1Call{pool: p, conn: c, ctx: ctx, trace: trace}
		resp, err := call.do(e, *head)
		if err == nil || !e.reused || e.answered.Load() || isTimeout(err) || call.sentSome && e.method != http.MethodGet {
			return resp, err
		}
	}
}

// get returns the most recently used connection, or a new one. At the bound it waits as long as ctx lasts.
func (p *http1Pool) get(ctx context.Context) (*http1Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if !p.acquire(ctx) {
		return nil, ctx.Err()
	}
	if c := p.popIdle(); c != nil {
		return c, nil
	}
	conn, err := p.dial(ctx, "tcp", p.address)
	if err != nil {
		<-p.inUse
		return nil, err
	}
	return newHTTP1Conn(conn.(timedConn)), nil
}

// acquire adds an element to inUse, unless ctx ends first.
func (p *http1Pool) acquire(ctx context.Context) bool {
	select {
	case p.inUse <- struct{}{}: // much cheaper than a select of two channels
		return true
	default:
	}
	select {
	case p.inUse <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *http1Pool) popIdle() *http1Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closing = false
	last := len(p.idle) - 1
	if last < 0 {
		return nil
	}
	c := p.idle[last]
	p.idle = slices.Delete(p.idle, last, last+1)
	return c
}

// put ends a request's use of the connection, and closes it unless it is reusable.
func (p *http1Pool) put(c *http1Conn, reusable bool) {
	p.mu.Lock()
	if reusable = reusable && !p.closing; reusable {
		c.idleSince, p.idle = time.Now(), append(p.idle, c)
		if !p.timerSet {
			p.timerSet = true
			time.AfterFunc(p.idleTimeout, p.closeExpired)
		}
	}
	p.mu.Unlock()
	if !reusable {
		c.Close()
	}
	<-p.inUse
}

// closeExpired closes the connections that have been idle too long, and sets the timer for the next.
func (p *http1Pool) closeExpired() {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for ; n < len(p.idle) && time.Since(p.idle[n].idleSince) >= p.idleTimeout; n++ {
		p.idle[n].Close()
	}
	p.idle = slices.Delete(p.idle, 0, n)
	if p.timerSet = len(p.idle) > 0; p.timerSet {
		time.AfterFunc(p.idleTimeout-time.Since(p.idle[0].idleSince), p.closeExpired)
	}
}

// closeIdle closes the idle connections, and those that become idle before the next request.
func (p *http1Pool) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.idle {
		c.Close()
	}
	p.idle, p.closing = nil, true
}
