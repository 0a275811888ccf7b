package upstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"syscall"
	"time"
)

// Failure is the kind of a failed request, for the circuit breaker and for retries.
type Failure uint8

// The kinds of failure.
const (
	NoFailure        Failure = iota // served, or the client caused the end
	ConnectFailure                  // no connection: refused, unreachable, no response in time, TLS
	BrokenConnection                // the connection ended before the response's headers
	HeaderTimeout                   // no response headers within Config.HeaderTimeout
	BadStatus                       // a 5xx response
	StreamFailure                   // the response broke after its headers
	// LocalFailure means that the gateway lacks file descriptors or ports. It is no backend's
	// fault.
	LocalFailure
)

var failureNames = [...]string{"none", "connect", "broken", "header_timeout", "status", "stream", "local"}

// String is the name used in logs and as the reason label of metrics.
func (f Failure) String() string { return failureNames[f] }

// Error is a failed exchange with a backend.
type Error struct {
	Backend string
	Failure Failure
	Err     error
}

// Error says which backend failed and how.
func (e *Error) Error() string { return fmt.Sprintf("request to backend %s: %v", e.Backend, e.Err) }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Classify returns the kind of an exchange's failure. err is what Do or a read of the response body
// returned, and status is the response's status if there was one. A context that ended is not a
// failure of the backend.
func Classify(err error, status int) Failure {
	var failed *Error
	switch {
	case err == nil:
		return classifyStatus(status)
	case errors.As(err, &failed):
		return failed.Failure
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return NoFailure
	case status != 0:
		return StreamFailure
	}
	return BrokenConnection
}

// classifyStatus does not count a 501, which says that the engine lacks what the client asked for.
func classifyStatus(status int) Failure {
	if status >= 500 && status != 501 {
		return BadStatus
	}
	return NoFailure
}

// isTimeout reports whether the time for a response's headers ran out. A host that TCP has given
// up on is a broken connection instead.
func isTimeout(err error) bool {
	timeout, ok := err.(interface{ Timeout() bool })
	return ok && timeout.Timeout() && !errors.Is(err, syscall.ETIMEDOUT)
}

// IsRefused reports whether a connection was refused or had no route.
func IsRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, syscall.ENETUNREACH)
}

// IsOutOfResources reports whether err says that this process or host is out of a resource, such as
// file descriptors.
func IsOutOfResources(err error) bool {
	for _, lack := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.EADDRNOTAVAIL, syscall.ENOBUFS, syscall.ENOMEM} {
		if errors.Is(err, lack) {
			return true
		}
	}
	return false
}

const (
	// maxErrorBytes is how much of an error's body Do reads into memory.
	maxErrorBytes = 64 << 10
	// maxErrorTextBytes is how much of that body is searched for its cause.
	maxErrorTextBytes = 4 << 10
	// errorBodyTimeout is how long the reading may take, and how long the rest of a longer body may
	// pause.
	errorBodyTimeout = 2 * time.Second
)

// ErrIncompleteBody says that an error's body stalled, broke, or was too long to keep.
var ErrIncompleteBody = errors.New("the body of the backend's error is incomplete")

// errorBody is the body of a response with a status of 400 or more. Its beginning is in memory.
type errorBody struct {
	text  []byte
	read  int           // bytes of text that have been read
	rest  *roundTrip    // nil if the connection has been released
	err   error         // follows text if rest is nil
	after time.Duration // see TimeAtBackend
}

// readErrorBody reads up to maxErrorBytes. Unless there is more, the attempt is over afterwards: it
// holds no connection, and has stopped sending the request's body.
func readErrorBody(e *roundTrip) *errorBody {
	after := e.timeAtBackend()
	timeout := time.AfterFunc(errorBodyTimeout, func() { e.cancel(ErrPaused) })
	text, err := io.ReadAll(io.LimitReader(e, maxErrorBytes))
	timeout.Stop()
	b := &errorBody{text: text, err: ErrIncompleteBody, after: after}
	if err == nil && len(text) == maxErrorBytes {
		LimitPauses(e, errorBodyTimeout)
		b.rest = e
		return b
	}
	e.Close()
	if err == nil {
		b.err = io.EOF
	}
	return b
}

// Read reads the part in memory, and then the rest.
func (b *errorBody) Read(p []byte) (int, error) {
	if b.read < len(b.text) {
		n := copy(p, b.text[b.read:])
		b.read += n
		return n, nil
	}
	if b.rest != nil {
		return b.rest.Read(p)
	}
	return 0, b.err
}

// Close releases the connection, if the body still has one.
func (b *errorBody) Close() error {
	if b.rest == nil {
		return nil
	}
	return b.rest.Close()
}

// CopyError returns a copy of an error response of Do that lives in memory alone, so that it can be
// kept after resp is closed. It returns nil for any other response.
func CopyError(resp *http.Response) *http.Response {
	b, ok := resp.Body.(*errorBody)
	if !ok {
		return nil
	}
	kept := *resp
	kept.Request = nil
	kept.Body = &errorBody{text: b.text, err: b.err}
	return &kept
}

// IsIncompleteError reports whether reading the body of an error response would end in
// ErrIncompleteBody.
func IsIncompleteError(resp *http.Response) bool {
	b, ok := resp.Body.(*errorBody)
	return ok && b.rest == nil && b.err != io.EOF
}

// ErrorText returns the first 4 KiB of the body of an error response of Do, unless that is
// compressed or never came.
func ErrorText(resp *http.Response) (text []byte, ok bool) {
	b, ours := resp.Body.(*errorBody)
	if !ours || resp.Header.Get("Content-Encoding") != "" || len(b.text) == 0 && b.err != io.EOF {
		return nil, false
	}
	return bytes.TrimSpace(b.text[:min(len(b.text), maxErrorTextBytes)]), true
}
