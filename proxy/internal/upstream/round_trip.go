package upstream

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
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
	watch              *stallWatch
	ctx                context.Context
	cancel             context.CancelCauseFunc
	waited             atomic.Int64 // silence and the current read's wait, or notWaiting
	maxPause           atomic.Int64 // nanoseconds, 0 for no limit
	computes           bool         // see Work
	work               Work
	succeeded          bool        // its status is 2xx
	hasLength          atomic.Bool // its response has told its length, so the engine is done with it
	hasOutput          atomic.Bool // see MarkOutput
	hasError           atomic.Bool // see MarkError
	whole              atomic.Bool // its response has been read to the end
	limited            atomic.Bool // connectionWaits counts it
	waitsForConnection atomic.Bool
	comments           commentFilter
	silence            int64 // nanoseconds that reads have waited since the last data
	ticks              int   // that it has waited; guarded by stallWatch.mu

	mu      sync.Mutex
	conn    net.Conn // nil until it has one
	replays []*bodyReader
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

// Close closes the response's body, and with it ends the use of the request's. A whole answer is progress
// even without MarkOutput, as that to a prefill leg.
func (e *roundTrip) Close() error {
	if e.whole.Swap(false) && e.computes && e.succeeded && !e.hasError.Load() {
		e.watch.markProgress()
	}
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

// TimeAtBackend returns for how long a backend has had the request of a response, without the wait for a connection and
// the time on the way. For an error status that is the time until its headers. body is as for LimitPauses. It is 0 for
// other bodies, and for a Delegated request.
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
	case e.gotAt.IsZero():
		return ConnectFailure
	case isTimeout(err):
		return HeaderTimeout
	}
	return BrokenConnection
}
