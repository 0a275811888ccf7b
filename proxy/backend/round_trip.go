package backend

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// roundTrip is one attempt at a request, and how far it has come. It becomes the response's body.
type roundTrip struct {
	method string
	url    url.URL
	header http.Header
	data   []byte     // the request's body, which is the caller's
	body   bodyReader // what another goroutine has yet to send of data

	responseBody io.ReadCloser
	gotAt        time.Time // when the attempt had a connection; zero if it got none
	reused       bool      // that had served before
	// connectTime is how long the connection took to open.
	connectTime time.Duration
	answered    atomic.Bool // the first byte of a response has arrived

	// For the stall watch; probes have none.
	watch     *stallWatch
	ctx       context.Context
	cancel    context.CancelCauseFunc
	waited    atomic.Int64 // nanoseconds that the current read has waited, or notWaiting
	maxPause  atomic.Int64 // nanoseconds, 0 for no limit
	computes  bool         // see Work
	work      Work
	succeeded bool        // its status is 2xx
	hasOutput atomic.Bool // see MarkOutput
	ticks     int         // that it has waited; guarded by stallWatch.mu

	mu      sync.Mutex
	conn    net.Conn // nil until it has one
	replays []*bodyReader
}

func (e *roundTrip) setConnection(c timedConn, reused bool) {
	e.gotAt, e.reused, e.connectTime = time.Now(), reused, c.connectTime
	e.mu.Lock()
	defer e.mu.Unlock()
	e.conn = c.Conn
}

func (e *roundTrip) connection() net.Conn {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.conn
}

// end releases all that the attempt holds but a response's body.
func (e *roundTrip) end() {
	e.watch.remove(e)
	e.cancel(nil)
	e.release()
}

// release lets go of the caller's body.
func (e *roundTrip) release() {
	e.body.detach()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.data = nil
	for _, p := range e.replays {
		p.detach()
	}
}

// TryRelease ends the use of the request's body if it has been sent whole, and
// reports whether it has. A response that takes long need not hold its request:
// callers find the method on the response's body.
func (e *roundTrip) TryRelease() bool {
	if !e.body.sent() {
		return false
	}
	e.release()
	return true
}

// Read reads the response's body.
func (e *roundTrip) Read(b []byte) (int, error) {
	e.waited.Store(0)
	n, err := e.responseBody.Read(b)
	e.waited.Store(notWaiting)
	if n > 0 {
		e.watch.markAlive()
	}
	if n > 0 && e.hasOutput.Load() || err == io.EOF && e.computes && e.succeeded {
		e.watch.markProgress()
	}
	if err != nil && err != io.EOF {
		err = e.stallError(err)
	}
	return n, err
}

// Close closes the response's body, and with it ends the use of the request's.
func (e *roundTrip) Close() error {
	err := e.responseBody.Close()
	e.end()
	return err
}

// noticeTime is how long this host may take to notice that a connection has ended, beside
// the time on the way.
const noticeTime = 50 * time.Millisecond

// stale reports whether the failure means only that the connection had been
// closed while it lay idle: it had served before and ended, within the time a
// round trip may take, before any byte of a response. What ends later may have been at
// work on the request, which must not be done twice.
func (e *roundTrip) stale() bool {
	return e.reused && !e.answered.Load() && e.justSent()
}

// justSent reports whether the request went out no more than a round trip ago.
func (e *roundTrip) justSent() bool { return time.Since(e.gotAt) < noticeTime+2*e.connectTime }

// Do sends a request and returns the response, whose body the caller closes.
// target is the path and query as the client sent them; they are joined to the
// backend's base URL. The body is read no more once Do has failed or the
// response's body is closed. The header is not changed. The body of an error is
// read at once (errorBody), and a wait on a lost backend ends with ErrLost.
//
// A request that meets a connection which the backend has just closed is sent
// once more, on another one. Every other failure is returned as an *Error, for
// Classify and Report, except for the context's own.
func (b *Backend) Do(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	header = b.outgoingHeader(header)
	resp, again, err := b.attempt(ctx, method, target, header, body)
	if again {
		b.dropIdle()
		resp, _, err = b.attempt(ctx, method, target, header, body)
	}
	return resp, err
}

// attempt sends the request once, and reports whether it is worth another try on a fresh connection.
func (b *Backend) attempt(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, bool, error) {
	e := &roundTrip{method: method, header: header, data: body}
	b.joinURL(&e.url, target)
	resp, err := b.data.roundTrip(b.stalls.add(ctx, e), e)
	if err == nil && resp.StatusCode == http.StatusSwitchingProtocols && e.isUpgrade() {
		b.stalls.remove(e) // a WebSocket has an idle limit of its own
		return resp, false, nil
	}
	if err == nil && resp.StatusCode >= 200 {
		e.adopt(resp)
		return resp, false, nil
	}
	if err == nil { // a 101 that was not asked for, and what is below 100 is no status
		resp.Body.Close()
		err = fmt.Errorf("status %d: want an answer of 200 to 599", resp.StatusCode)
	}
	err = e.stallError(err)
	e.end()
	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}
	failure := e.failure(err)
	if failure == ConnectFailure && isRefused(err) {
		b.markUnreachable(err)
	}
	again := failure == BrokenConnection && e.stale() && !isStreamReset(err)
	return nil, again, &Error{Backend: b.config.ID, Failure: failure, Err: err}
}

// adopt puts the reads of a response's body under the stall watch.
func (e *roundTrip) adopt(resp *http.Response) {
	e.watch.markAlive()
	e.succeeded = resp.StatusCode/100 == 2
	e.responseBody, resp.Body = resp.Body, e
	if resp.StatusCode >= http.StatusBadRequest {
		resp.Body = readErrorBody(e)
	}
}

func (e *roundTrip) failure(err error) Failure {
	switch {
	case e.gotAt.IsZero() && isOutOfResources(err):
		return LocalFailure
	case e.gotAt.IsZero():
		return ConnectFailure
	case isTimeout(err):
		return HeaderTimeout
	}
	return BrokenConnection
}

// dropIdle closes the idle connections, so that a second attempt gets a fresh
// one, or one that has just served.
func (b *Backend) dropIdle() {
	b.count.staleRetries.Add(1)
	b.data.CloseIdleConnections()
}

// outgoingHeader is the header as this backend is sent it: with the gateway's mark against
// loops and the backend's key. The caller's map is left alone: it may go to another
// backend next.
func (b *Backend) outgoingHeader(header http.Header) http.Header {
	marked := b.pool.HasPassed(header)
	if marked && b.authorization == nil {
		return header
	}
	if header = maps.Clone(header); header == nil {
		header = make(http.Header, 2)
	}
	if !marked {
		b.pool.MarkPassed(header)
	}
	if b.authorization != nil {
		for _, name := range clientSecrets {
			delete(header, name)
		}
		header[b.keyHeader] = b.authorization
	}
	return header
}

// clientSecrets are the headers that carry clients' credentials. A backend with a key of its own
// has no use for them.
var clientSecrets = [...]string{"Authorization", "X-Api-Key", "Api-Key", "Cookie"}

// joinURL sets u to the base URL with the client's path and query behind it, as they
// are spelled.
func (b *Backend) joinURL(u *url.URL, target string) {
	*u = *b.base
	path, query, found := strings.Cut(target, "?")
	u.RawQuery, u.ForceQuery = query, found && query == ""
	if path == "" || path[0] != '/' {
		path = "/" + path
	}
	if !strings.Contains(path, "%") && u.RawPath == "" {
		u.Path += path
		return
	}
	escaped := b.base.EscapedPath() + path
	if plain, err := url.PathUnescape(escaped); err == nil {
		u.Path, u.RawPath = plain, escaped
		return
	}
	u.Path, u.RawPath = u.Path+path, ""
}
