package answer

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/upstream"
)

// chunkBytes is how much of an answer is read at a time.
const chunkBytes = 32 << 10

var chunkBuffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

// OnRelease gets each buffer that a Reader gives up. Tests overwrite it, so that a late read fails.
var OnRelease = func([]byte) {}

// Reader reads and scans a backend's response, chunk by chunk.
type Reader struct {
	Scanner
	Response *http.Response
	// Chunk is what was read last, until the next read; Err came behind it.
	Chunk []byte
	Err   error

	body     io.Reader         // the Response's, so that a token does not touch that too
	buf      *[chunkBytes]byte // from chunkBuffers
	heldBack bool              // what comes before the first output is held back
	length   int64             // bytes so far
}

// NewReader prepares the reading of the response to a request with this body. Call Release at the end.
func NewReader(resp *http.Response, api API, body []byte) *Reader {
	a := &Reader{Scanner: NewScanner(resp, api), Response: resp, body: resp.Body, buf: chunkBuffers.Get().(*[chunkBytes]byte)}
	// A background response goes on without its connection: its client needs the id at once, and
	// no other backend may make it again.
	a.heldBack = a.Success && a.Events && !a.compressed && a.knownEvents && !(api.Style == apierror.Responses && inBackground(body))
	return a
}

// CanMove reports whether the request can go to another backend after ReadFirst.
func (a *Reader) CanMove() bool { return a.heldBack || a.Success && a.Native }

// Release returns the buffer to its pool. The last chunk is invalid afterwards.
func (a *Reader) Release() {
	OnRelease(a.buf[:])
	chunkBuffers.Put(a.buf)
}

// ErrorGrace is how long a stream may stay silent behind the engine's own error event. Some
// engines never end it, which would hold the client and the reservation.
const ErrorGrace = time.Second

// Next reads and scans the next chunk.
func (a *Reader) Next() {
	afterError := a.Failed && !a.aborted && (a.knownEvents || a.Native) && a.sawOutput && !a.midEvent
	if afterError {
		defer time.AfterFunc(ErrorGrace, func() { a.Response.Body.Close() }).Stop()
	}
	n, err := a.body.Read(a.buf[:])
	if a.Chunk, a.Err = a.buf[:n], err; n > 0 {
		a.length += int64(n)
		a.Feed(a.Chunk)
	} else if afterError && err != nil {
		a.Err = io.EOF // the client has its error, and needs no second one
	}
	if a.Err == io.EOF {
		a.endStream()
	}
	if a.Failed {
		upstream.MarkError(a.body)
	}
}

// Delivered reports whether the client has all that it waits for.
func (a *Reader) Delivered() bool {
	length := a.Response.ContentLength
	return a.sawLast || length >= 0 && a.length >= length || a.Err == io.EOF && !endsByClosing(a.Response)
}

// Broken reports whether a response that has ended was cut off.
func (a *Reader) Broken() bool {
	return a.Err != io.EOF || a.StoppedShort()
}

// endsByClosing reports whether only the end of the connection ends the body, so that
// a complete answer can't be told from a broken one by HTTP alone.
func endsByClosing(resp *http.Response) bool {
	return resp.ProtoMajor == 1 && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0
}

// MaxHeldBytes bounds what is held back of a stream before its first output, in bytes. An engine
// that repeats longer instructions in `response.created` has its stream passed on at once.
const MaxHeldBytes = 1 << 20

// ReadFirst reads the first chunk, which of a stream is all up to its first output. If the request
// can still move, and that takes longer than a limit above 0, it closes the response and returns false.
func (a *Reader) ReadFirst(limit time.Duration) bool {
	inTime := a.LimitFirst(limit)
	a.readFirst()
	return inTime()
}

// LimitFirst closes the response after a limit above 0, if the request can still move. The function that
// it returns lifts the limit, and reports whether that was in time.
func (a *Reader) LimitFirst(limit time.Duration) (inTime func() bool) {
	if limit == 0 || !a.CanMove() {
		return func() bool { return true }
	}
	return time.AfterFunc(limit, func() { a.Response.Body.Close() }).Stop
}

// readFirst reads the first chunk. If the answer is held back, that is all up to the first output.
func (a *Reader) readFirst() {
	var held []byte
	for a.Next(); a.heldBack && !a.sawOutput && len(held)+len(a.Chunk) <= MaxHeldBytes && a.Err == nil; a.Next() {
		held = append(held, a.Chunk...)
	}
	if held != nil {
		a.Chunk = append(held, a.Chunk...)
	}
}

// LostEarly reports whether the connection broke before there was anything to send.
func (a *Reader) LostEarly() bool {
	switch {
	case a.Err == nil, a.heldBack && a.sawOutput, !a.heldBack && len(a.Chunk) > 0:
		return false
	case a.Err == io.EOF:
		return a.Broken()
	}
	return true
}

// inBackground reports whether a body asks for a response that is made in the background. Quotes
// inside strings are escaped, so the name is a member's.
func inBackground(body []byte) bool {
	for found := true; found; {
		_, body, found = bytes.Cut(body, []byte(`"background"`))
		if bytes.HasPrefix(bytes.TrimLeft(body, ": \t\r\n"), []byte("true")) {
			return true
		}
	}
	return false
}
