package upstream

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// roundTrip is one attempt at a request, and its progress. It becomes the response's body.
//
// Each read tells the stallWatch two things: any byte shows that the backend is alive, and data
// after the first output shows that the engine makes progress.
type roundTrip struct {
	method string
	url    url.URL
	header http.Header
	data   []byte     // the request's body, which is the caller's
	body   bodyReader // what another goroutine has yet to send of data

	responseBody io.ReadCloser
	gotAt        time.Time // when the attempt got a connection; zero if none
	reused       bool      // the connection had served before
	// connectTime is how long the connection took to open.
	connectTime time.Duration
	answered    atomic.Bool // the first byte of a response has arrived

	tls *tlsRequest // nil unless the request goes through net/http

	// These are for the stall watch, which probes don't have.
	watch     *stallWatch
	ctx       context.Context
	cancel    context.CancelCauseFunc
	waited    atomic.Int64 // silence and the current read's wait, or notWaiting
	maxPause  atomic.Int64 // nanoseconds, 0 for no limit
	computes  bool         // see Work
	work      Work
	rank      string // the value of its Config.RankHeader, "" for none
	succeeded bool   // its status is 2xx
	// hasLength says that the response has a known length, so the engine has finished it.
	hasLength          atomic.Bool
	hasOutput          atomic.Bool // see MarkOutput
	hasError           atomic.Bool // see MarkError
	whole              atomic.Bool // its response has been read to the end
	limited            atomic.Bool // connectionWaits counts it
	waitsForConnection atomic.Bool
	comments           commentFilter
	silence            int64 // nanoseconds that reads have waited since the last data
	ticks              int   // ticks that it has waited; guarded by stallWatch.mu

	mu      sync.Mutex
	conn    net.Conn    // nil until it has one
	netBody *bodyReader // what net/http has yet to send of a long body; nil for none
}

func (e *roundTrip) setConnection(c timedConn, reused bool) {
	e.gotAt, e.reused, e.connectTime = time.Now(), reused, c.connectTime
	if e.waitsForConnection.Load() {
		e.watch.connections.endWait(e)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.conn = c.Conn
}

func (e *roundTrip) connection() net.Conn {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.conn
}

// end releases everything that the attempt holds, except a response's body.
func (e *roundTrip) end() {
	e.watch.remove(e)
	e.cancel(nil)
	e.release()
}

// release ends the use of the caller's body.
func (e *roundTrip) release() {
	e.body.detach()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.data = nil
	if e.netBody != nil {
		e.netBody.detach()
	}
}

// isSent reports whether the request's body has been sent in full.
func (e *roundTrip) isSent() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.body.sent() && (e.netBody == nil || e.netBody.sent())
}

// TryRelease ends the use of the request's body if it has been sent in full, and reports whether it
// has. A response that takes long need not hold its request: callers find the method on the
// response's body.
func (e *roundTrip) TryRelease() bool {
	if !e.isSent() {
		return false
	}
	e.release()
	return true
}

// Read reads the response's body.
func (e *roundTrip) Read(b []byte) (int, error) {
	e.waited.Store(e.silence)
	n, err := e.responseBody.Read(b)
	e.silence = e.waited.Swap(notWaiting)
	if n > 0 {
		e.watch.markAlive()
	}
	if e.comments.hasData(b[:n]) {
		e.silence = 0
		if e.hasOutput.Load() {
			e.watch.markProgress()
		}
	}
	switch {
	case err == io.EOF:
		e.whole.Store(true)
	case err != nil:
		err = e.stallError(err)
	}
	return n, err
}

// Close closes the response's body, and with it ends the use of the request's. A complete response
// is progress even without MarkOutput, such as the response to a prefill request.
func (e *roundTrip) Close() error {
	if e.whole.Swap(false) && e.computes && e.succeeded && !e.hasError.Load() {
		e.watch.markProgress()
	}
	err := e.responseBody.Close()
	e.end()
	return err
}

// noticeTime is how long this host may take to notice that a connection has ended, in addition to
// the network delay.
const noticeTime = 50 * time.Millisecond

// stale reports whether the failure means only that the connection had been closed while it was
// idle. That is so if it had served before and ended, within the time a round trip may take, before
// any byte of a response. If it ends later, the engine may have worked on the request, which must
// not run twice.
func (e *roundTrip) stale() bool {
	return e.reused && !e.answered.Load() && e.justSent()
}

// justSent reports whether the request went out no more than a round trip ago.
func (e *roundTrip) justSent() bool { return time.Since(e.gotAt) < noticeTime+2*e.connectTime }

// TimeAtBackend returns how long a backend has had the request of a response, without the wait for
// a connection and the network delay. For an error status that is the time until its headers. body
// is as for LimitPauses. It is 0 for other bodies, and for a Delegated request.
func TimeAtBackend(body io.Reader) time.Duration {
	switch b := body.(type) {
	case *roundTrip:
		return b.timeAtBackend()
	case *errorBody:
		return b.after
	}
	return 0
}

func (e *roundTrip) timeAtBackend() time.Duration {
	if e.gotAt.IsZero() {
		return 0
	}
	return max(time.Since(e.gotAt)-e.connectTime, 0)
}

// adopt puts the reads of a response's body under the stall watch.
func (e *roundTrip) adopt(resp *http.Response) {
	e.watch.markAlive()
	e.succeeded = resp.StatusCode/100 == 2
	e.hasLength.Store(resp.ContentLength >= 0)
	decompress(resp, e.header)
	e.comments = newCommentFilter(resp.Header)
	e.responseBody, resp.Body = resp.Body, e
	if resp.StatusCode >= http.StatusBadRequest {
		resp.Body = readErrorBody(e)
	}
}

func (e *roundTrip) failure(err error) Failure {
	switch {
	case e.gotAt.IsZero() && IsOutOfResources(err):
		return LocalFailure
	case e.gotAt.IsZero(), errors.Is(err, errCertificateRefused):
		return ConnectFailure
	case isTimeout(err):
		return HeaderTimeout
	}
	return BrokenConnection
}

// smallBody fits into the write buffer along with ordinary headers.
const smallBody = 6 << 10

// httpRequest makes the attempt's request for http.Transport, which reports its progress to e.
func (e *roundTrip) httpRequest(ctx context.Context) *http.Request {
	req := http.Request{Method: e.method, URL: &e.url, Header: hideIdempotencyKeys(e.header), ContentLength: int64(len(e.data))}
	switch {
	case len(e.data) == 0:
	// net/http writes headers and body together only for readers that it knows.
	case len(e.data) <= smallBody:
		req.Body = io.NopCloser(bytes.NewReader(bytes.Clone(e.data)))
	default:
		req.Body = e.newNetBody()
	}
	secure := &tlsRequest{needsHTTP1: e.isUpgrade()}
	e.tls = secure
	ctx = context.WithValue(ctx, tlsRequestKey{}, secure)
	trace := &httptrace.ClientTrace{GotConn: e.gotConn, GotFirstResponseByte: func() {
		e.answered.Store(true)
		secure.handshake.Load().markAccepted()
	}}
	return req.WithContext(httptrace.WithClientTrace(ctx, trace))
}

// newNetBody returns a reader of the whole body, and ends the reader of an earlier try.
func (e *roundTrip) newNetBody() *bodyReader {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.netBody != nil {
		e.netBody.detach()
	}
	e.netBody = &bodyReader{rest: e.data}
	return e.netBody
}

// hideIdempotencyKeys returns the header with these keys in lower case, where net/http does not
// look. It would send such a POST again whenever a connection breaks, but engines ignore the key.
func hideIdempotencyKeys(h http.Header) http.Header {
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := h[name]; ok {
			h = maps.Clone(h)
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}
	return h
}

// streamReset has the fields of net/http's unexported HTTP/2 stream error, which converts itself to
// any such type in errors.As.
type streamReset struct {
	StreamID, Code uint32
	Cause          error
}

func (streamReset) Error() string { return "HTTP/2 stream reset" }

// isStreamReset reports whether an HTTP/2 stream has ended on a connection that is still open.
func isStreamReset(err error) bool { return errors.As(err, new(streamReset)) }

func (e *roundTrip) gotConn(info httptrace.GotConnInfo) {
	c := info.Conn
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	own, _ := c.(timedConn)
	e.tls.handshake.Store(own.handshake)
	e.setConnection(own, info.Reused)
}

var errBodyReleased = errors.New("request body is no longer available")

// bodyReader reads a request body from the caller's slice. After detach it does not touch the
// slice, so the caller may reuse it while net/http still holds the reader.
type bodyReader struct {
	mu   sync.Mutex // held while the slice is read, during a write to the backend too
	rest []byte
	gone bool
}

func (p *bodyReader) Read(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.gone:
		return 0, errBodyReleased
	case len(p.rest) == 0:
		return 0, io.EOF
	}
	n := copy(b, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}

// Close is called by net/http when it has read what it wants.
func (p *bodyReader) Close() error { return nil }

// detach waits for a write in progress, which ends with its connection. A body that has been fully
// read still ends in io.EOF: net/http asks once more, and treats anything else as a broken request.
func (p *bodyReader) detach() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rest, p.gone = nil, p.gone || len(p.rest) > 0
}

// sent reports whether all has been read, without waiting for a write in progress.
func (p *bodyReader) sent() bool {
	if !p.mu.TryLock() {
		return false
	}
	defer p.mu.Unlock()
	return len(p.rest) == 0
}

// writeAll writes what is left, without a copy.
func (p *bodyReader) writeAll(w io.Writer) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gone {
		return errBodyReleased
	}
	n, err := w.Write(p.rest)
	p.rest = p.rest[n:]
	return err
}
