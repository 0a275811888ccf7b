package upstream

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"time"
)

const (
	// maxErrorBytes is how much of an error's body Do reads into memory.
	maxErrorBytes = 64 << 10
	// maxErrorTextBytes is how much of it is searched for its cause.
	maxErrorTextBytes = 4 << 10
	// errorBodyTimeout is how long the reading may take, and how long the rest of a longer body may pause.
	errorBodyTimeout = 2 * time.Second
)

// ErrIncompleteBody says that an error's body stalled, broke, or was too long to keep.
var ErrIncompleteBody = errors.New("the body of the backend's error is incomplete")

// errorBody is the body of a response with a status of 400 or more. Its beginning is in memory.
type errorBody struct {
	text  []byte
	read  int           // bytes of text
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

// ErrorText returns the first 4 KiB of the body of an error response of Do, unless that is compressed or
// never came.
func ErrorText(resp *http.Response) (text []byte, ok bool) {
	b, ours := resp.Body.(*errorBody)
	if !ours || resp.Header.Get("Content-Encoding") != "" || len(b.text) == 0 && b.err != io.EOF {
		return nil, false
	}
	return bytes.TrimSpace(b.text[:min(len(b.text), maxErrorTextBytes)]), true
}
