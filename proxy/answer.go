package proxy

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"kvca/proxy/internal/apierror"
)

// chunkBytes is how much of an answer is read at a time.
const chunkBytes = 32 << 10

var chunkBuffers = sync.Pool{New: func() any { b := make([]byte, chunkBytes); return &b }}

// answer is a backend's response on its way to the client.
type answer struct {
	resp    *http.Response
	rawBody io.Reader // see outcome
	scanner responseScanner
	buf     *[]byte // from chunkBuffers
	// chunk has been read and not yet sent; err came behind it.
	chunk []byte
	err   error

	success  bool  // the status is 2xx
	heldBack bool  // what comes before the first output is held back
	begun    bool  // the router knows that the backend has begun
	sent     int64 // bytes sent to the client
	midEvent bool  // they end in the middle of an event

	prefillUsage usage // what a vLLM prefill engine reported, if the request was split
}

// newAnswer prepares the reading of the response to a request with this body.
func newAnswer(resp *http.Response, e *endpoint, body []byte) *answer {
	kind, coding := resp.Header.Get("Content-Type"), resp.Header.Get("Content-Encoding")
	a := &answer{resp: resp, success: resp.StatusCode/100 == 2, buf: chunkBuffers.Get().(*[]byte)}
	w := &a.scanner
	w.style, w.native, w.knownEvents = e.style, e.native, e.knownEvents()
	w.jsonLines = strings.HasPrefix(kind, "application/x-ndjson")
	w.events = w.jsonLines || strings.HasPrefix(kind, "text/event-stream")
	w.complete = !w.native && !w.knownEvents && !(e.hasResponseID && endsByClosing(resp)) // a resumed stream may be empty
	w.compressed = coding != "" && coding != "identity"
	// A background response goes on without its connection: its client needs the id at once, and
	// no other backend may make it again.
	a.heldBack = a.success && w.events && !w.compressed && w.knownEvents && !(e.style == apierror.Responses && inBackground(body))
	return a
}

// releaseBuffer returns the buffer to its pool. The last chunk is invalid afterwards.
func (a *answer) releaseBuffer() {
	onBufferRelease(*a.buf)
	chunkBuffers.Put(a.buf)
}

// errorGrace is how long a stream may stay silent behind the engine's own error event. Some
// engines never end it, which would hold the client and the reservation.
const errorGrace = time.Second

// read reads and scans the next chunk.
func (a *answer) read() {
	afterError := a.scanner.failed && (a.scanner.knownEvents || a.scanner.native) && a.scanner.sawOutput && !a.midEvent
	if afterError {
		defer time.AfterFunc(errorGrace, func() { a.resp.Body.Close() }).Stop()
	}
	n, err := a.resp.Body.Read(*a.buf)
	if a.chunk, a.err = (*a.buf)[:n], err; n > 0 {
		a.scanner.feed(a.chunk)
	} else if afterError && err != nil {
		a.err = io.EOF // the client has its error, and needs no second one
	}
	if a.err == io.EOF {
		a.scanner.endStream()
	}
}

// delivered reports whether the client has all that it waits for. Many clients hang up after the
// last event, before the backend has ended the response.
func (a *answer) delivered() bool {
	length := a.resp.ContentLength
	return a.scanner.sawLast || length >= 0 && a.sent >= length || a.err == io.EOF && !endsByClosing(a.resp)
}

// broken reports whether a response that has ended was cut off.
func (a *answer) broken() bool {
	return a.err != io.EOF || a.scanner.events && !a.scanner.compressed && a.success && !a.scanner.mayEnd()
}

// endsByClosing reports whether only the end of the connection ends the body, so that
// a complete answer can't be told from a broken one by HTTP alone.
func endsByClosing(resp *http.Response) bool {
	return resp.ProtoMajor == 1 && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0
}

// streamErrorEvent returns the error event that ends a broken stream. It stands on lines of its own, even
// if the backend was lost in the middle of an event.
func (a *answer) streamErrorEvent(fault *apierror.Error, c *client) []byte {
	var words []byte
	if a.scanner.jsonLines {
		if a.midEvent {
			words = append(words, '\n')
		}
		return append(append(words, fault.Body(c.style(), c.id)...), '\n')
	}
	if a.midEvent {
		words = append(words, "\n\n"...)
	}
	return append(words, fault.Event(c.style(), c.id, a.scanner.Position)...)
}

// endsEvent reports whether the last event in b is whole. It may say no where a line's end came
// in a piece of its own: an empty line more is no harm.
func (a *answer) endsEvent(b []byte) bool {
	if a.scanner.jsonLines {
		return bytes.HasSuffix(b, []byte("\n"))
	}
	return bytes.HasSuffix(b, []byte("\n\n")) || bytes.HasSuffix(b, []byte("\r\n\r\n"))
}
