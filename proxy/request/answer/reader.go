package answer

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"time"

	"kvca/proxy/backend/upstream"
)

// chunkBytes is how much of a response is read at a time.
const chunkBytes = 32 << 10

var chunkBuffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

// OnRelease gets each buffer that a Reader releases. Tests overwrite it, so that a late read fails.
var OnRelease = func([]byte) {}

// Reader reads and scans a backend's response. Next reads, and Take returns what the client may
// have. Do not call Next while the response is Suspended.
//
// It holds the beginning of a guarded response back from the client, so that a request which fails
// early can still be retried at another backend.
type Reader struct {
	Scanner
	Response *http.Response
	// Err is the error of the last read.
	Err error

	body   io.Reader         // the Response's, so that a token does not touch that too
	pooled *[chunkBytes]byte // from chunkBuffers
	// buf[taken:] has been read and not taken. It is in pooled unless that is too small.
	buf      []byte
	taken    int
	heldBack bool  // see CanMove
	length   int64 // bytes so far

	holdsSpaceUntil time.Time // see API.HoldsSpaceUntil
	holdsWhole      bool      // see API.MayBeTruncated
	firstHidden     [1]span   // saves the usageFilter an allocation
}

// NewReader prepares the reading of a response. Call Release at the end.
func NewReader(resp *http.Response, api API) *Reader {
	a := &Reader{Scanner: NewScanner(resp, api), Response: resp, body: resp.Body, pooled: chunkBuffers.Get().(*[chunkBytes]byte)}
	a.buf = a.pooled[:0]
	a.filter.hidden = a.firstHidden[:0]
	a.holdsSpaceUntil = api.HoldsSpaceUntil
	a.holdsWhole = api.MayBeTruncated
	// A background response continues without its connection: its client needs the id at once, and
	// no other backend may make it again.
	a.heldBack = a.guarded && !api.Background
	return a
}

// CanMove reports whether the request can still go to another backend after ReadHeld.
func (a *Reader) CanMove() bool { return a.heldBack && !a.begun }

// Release returns the buffer to its pool. What was taken is invalid afterwards.
func (a *Reader) Release() {
	OnRelease(a.pooled[:])
	chunkBuffers.Put(a.pooled)
}

// ErrorGrace is how long a stream may stay silent after the engine's own error event. Some engines
// never end it, which would hold the client and the reservation.
const ErrorGrace = time.Second

// Next reads and scans the next chunk. What was taken before is invalid afterwards.
func (a *Reader) Next() {
	afterError := a.Failed && !a.batchGoesOn && a.guarded && !a.midEvent
	if afterError {
		defer time.AfterFunc(ErrorGrace, func() { a.Response.Body.Close() }).Stop()
	}
	a.makeRoom()
	start := len(a.buf)
	n, err := a.body.Read(a.buf[start:cap(a.buf)])
	a.buf, a.Err = a.buf[:start+n], err
	a.length += int64(n)
	if n > 0 {
		a.Feed(a.buf[start:])
	} else if afterError && err != nil {
		a.Err = io.EOF // the client has its error, and needs no second one
	}
	if a.Err == io.EOF {
		a.End()
	}
	if a.Failed || a.Aborted || a.Defect != NoDefect {
		upstream.MarkError(a.body)
	}
}

// makeRoom drops what was taken, and leaves room for half a chunk or more after the rest.
func (a *Reader) makeRoom() {
	rest := a.buf[a.taken:]
	switch {
	case len(rest) <= chunkBytes/2:
		a.buf = append(a.pooled[:0], rest...)
	case cap(a.buf)-len(rest) < chunkBytes/2:
		a.buf = append(make([]byte, 0, a.grownSize(len(rest))), rest...)
	case a.taken > 0:
		a.buf = append(a.buf[:0], rest...)
	}
	a.taken = 0
}

// grownSize is the size of the next buffer, for the bytes that must be kept. A response of a known
// length needs only one.
func (a *Reader) grownSize(kept int) int {
	if toCome := a.Response.ContentLength - a.length; toCome >= 0 {
		return kept + int(min(toCome, MaxHeldBytes)) + chunkBytes/2
	}
	return 2 * cap(a.buf)
}

// Take returns what has been read and may go to the client, once. It is valid until Next or
// Release.
func (a *Reader) Take() []byte {
	end := max(len(a.buf)-a.withheldBytes(), a.taken)
	piece := a.buf[a.taken:end]
	offset := a.length - int64(len(a.buf)-a.taken)
	a.taken = end
	if len(a.filter.hidden) > 0 {
		return a.filter.apply(piece, offset)
	}
	return piece
}

// DropByteOrderMark is for a stream that follows keep-alives, since a client skips the mark only at
// the very start. Call it before Take.
func (a *Reader) DropByteOrderMark() {
	if bytes.HasPrefix(a.buf, []byte(byteOrderMark)) {
		a.taken = len(byteOrderMark)
	}
}

// Delivered reports whether the client has all that it waits for.
func (a *Reader) Delivered() bool {
	length := a.Response.ContentLength
	return a.sawLast || length >= 0 && a.length >= length || a.Err == io.EOF && !endsByClosing(a.Response)
}

// CutOff reports whether the response has ended before it was complete.
func (a *Reader) CutOff() bool {
	return a.Err != nil && (a.Err != io.EOF || a.StoppedShort())
}

// endsByClosing reports whether only the end of the connection ends the body, so that a complete
// response can't be distinguished from a broken one by HTTP alone.
func endsByClosing(resp *http.Response) bool {
	return resp.ProtoMajor == 1 && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0
}

// MaxHeldBytes bounds what ReadHeld holds back, in bytes. A longer response, or the stream of an
// engine that repeats longer instructions in `response.created`, is passed on and can't be retried.
const MaxHeldBytes = 1 << 20

// ReadOpening reads the first chunk. For a stream that is held back, it reads until it has Opened.
// If that takes longer than a limit above 0, it closes the response and returns false.
func (a *Reader) ReadOpening(limit time.Duration) bool {
	inTime := a.LimitOpening(limit)
	for a.Next(); !a.Opened() && a.holdsOn(); {
		a.Next()
	}
	return inTime()
}

// LimitOpening closes the response after a limit above 0, if it is one whose first output can be
// awaited. The function that it returns lifts the limit, and reports whether that was in time.
func (a *Reader) LimitOpening(limit time.Duration) (inTime func() bool) {
	if limit == 0 || !(a.heldBack && a.Events || a.Success && a.Native) {
		return func() bool { return true }
	}
	return time.AfterFunc(limit, func() { a.Response.Body.Close() }).Stop
}

// ReadHeld follows ReadOpening. It reads what is held back so that the request can be retried: a
// stream up to its first output, and a non-streaming response to its end.
func (a *Reader) ReadHeld() {
	for a.holdsOn() {
		a.Next()
	}
}

// holdsOn reports whether more is to be read before the client gets anything. Reports of progress
// are of no use afterwards. Providers send white space before a non-streaming response to keep the
// client's connection open, so that is passed on once the client has waited for a long time.
func (a *Reader) holdsOn() bool {
	most := MaxHeldBytes
	// Embeddings are often long, and are not worth a larger buffer.
	if !a.Events && !a.hasText && !a.holdsWhole {
		most = chunkBytes / 2
	}
	if a.heldBack && !a.Events && a.hasOnlySpace() && a.Err == nil && !time.Now().Before(a.holdsSpaceUntil) {
		a.Scanner.body.spaceWentAhead = true
	}
	if len(a.buf) > most || a.hadProgress && !a.suspended || a.Scanner.body.spaceWentAhead {
		a.heldBack = false
	}
	return a.CanMove() && a.Err == nil && !a.suspended
}

// LostEarly reports whether the response was disconnected before there was anything to send.
func (a *Reader) LostEarly() bool {
	return a.CutOff() && !a.suspended && (a.CanMove() || a.length == 0)
}
