package proxy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net/http"
	"os"
	"sync"
	"time"

	"kvca/proxy/internal/apierror"
)

// A request's body is held whole: it is hashed before it is sent, and it may be sent again. Buffers
// from minBuffer to maxPooledBuffer are pooled by powers of two. Larger ones have the size that is
// needed, so that they waste no budget and don't stay in memory.
const (
	minBuffer       = 4 << 10
	maxPooledBuffer = 2 << 20
)

var bodyBuffers [bits.UintSize]sync.Pool // by the bit length of the capacity

// bufferSize returns the capacity of the buffer for n bytes.
func bufferSize(n int) int {
	if n > maxPooledBuffer {
		return n
	}
	return 1 << bits.Len(uint(max(n, minBuffer)-1))
}

// getBuffer returns an empty buffer. size is a result of bufferSize.
func getBuffer(size int) *[]byte {
	if size <= maxPooledBuffer {
		if b, ok := bodyBuffers[bits.Len(uint(size))].Get().(*[]byte); ok {
			return b
		}
	}
	return new(make([]byte, 0, size))
}

// onBufferRelease gets each buffer that is given up. Tests overwrite it, so that a late read fails.
var onBufferRelease = func([]byte) {}

func putBuffer(b *[]byte) {
	onBufferRelease(*b)
	if cap(*b) <= maxPooledBuffer {
		*b = (*b)[:0]
		bodyBuffers[bits.Len(uint(cap(*b)))].Put(b)
	}
}

// requestBody is one body that is being read or held.
type requestBody struct {
	data []byte // what backends get; in buf unless it was edited

	// clientModel is the model's name as the client wrote it, if data has another one at modelSpan.
	clientModel []byte
	modelSpan   [2]int

	buf     *[]byte
	booked  int64 // bytes of the budget for data
	variant int64 // and for the form of it that one backend gets
	working int64 // and for working copies
	budget  *bodyBudget
	// headroom is the part of the budget that it must leave to more important tenants.
	headroom float64
}

// release frees the buffer and its share of the budget. The body must not be read afterwards. A
// second call does nothing.
func (u *requestBody) release() {
	if u.buf != nil {
		putBuffer(u.buf)
	}
	u.releaseCopies()
	u.budget.release(u.booked + u.variant)
	*u = requestBody{budget: u.budget}
}

// bookCopies books n bytes for working copies, until releaseCopies or the next book. It returns 503 if
// there is no room in time.
func (u *requestBody) bookCopies(n int) error {
	if !u.budget.reserveCopies(int64(n)) {
		return u.budget.exhausted()
	}
	u.working = int64(n)
	return nil
}

// releaseCopies ends what bookCopies has booked. A second call does nothing.
func (u *requestBody) releaseCopies() {
	u.budget.releaseCopies(u.working)
	u.working = 0
}

// grow makes room for n bytes in all.
func (u *requestBody) grow(n int64) error {
	size := bufferSize(int(n))
	if err := u.book(size); err != nil {
		return err
	}
	next := getBuffer(size)
	if u.buf != nil {
		*next = append(*next, *u.buf...)
		putBuffer(u.buf)
	}
	u.buf = next
	return nil
}

// book sets the body's share of the budget to n bytes, or returns 503.
func (u *requestBody) book(n int) error { return u.resize(&u.booked, n) }

// bookVariant books the body that the next attempt sends, unless that is data itself. It replaces that
// of the attempt before, or returns 503.
func (u *requestBody) bookVariant(sent []byte) error {
	if len(sent) == 0 || &sent[0] == &u.data[0] {
		return u.resize(&u.variant, 0)
	}
	return u.resize(&u.variant, cap(sent))
}

// resize sets one of the body's shares to n bytes, or returns 503.
func (u *requestBody) resize(share *int64, n int) error {
	u.releaseCopies() // or it could wait for its own
	if !u.budget.reserve(booking{bytes: int64(n) - *share, headroom: u.headroom, own: u.booked + u.variant}) {
		return u.budget.exhausted()
	}
	*share = int64(n)
	return nil
}

// replace makes b the body, and returns the buffer to its pool.
func (u *requestBody) replace(b []byte) error {
	if err := u.book(cap(b)); err != nil {
		return err
	}
	u.data = b
	if u.buf != nil {
		putBuffer(u.buf)
		u.buf = nil
	}
	return nil
}

// splice puts text in place of a span of the body. The error is a 503.
func (u *requestBody) splice(span [2]int, text []byte) error {
	size := len(u.data) - (span[1] - span[0]) + len(text)
	if err := u.bookCopies(size); err != nil {
		return err
	}
	edited := append(make([]byte, 0, size), u.data[:span[0]]...)
	edited = append(edited, text...)
	return u.replace(append(edited, u.data[span[1]:]...))
}

// replaceModel replaces the model's name at span, and changes no other byte. The error is a 503.
func (u *requestBody) replaceModel(span [2]int, name []byte) error {
	u.clientModel = bytes.Clone(u.data[span[0]:span[1]])
	u.modelSpan = [2]int{span[0], span[0] + len(name)}
	return u.splice(span, name)
}

// restoreModel undoes replaceModel, so that the body can be parsed for another model. The error is a 503.
func (u *requestBody) restoreModel() error {
	u.buf = nil // an attempt may still read it, so it must not return to the pool
	name := u.clientModel
	if name == nil {
		return nil
	}
	u.clientModel = nil
	return u.splice(u.modelSpan, name)
}

// maxReserveFactor limits a buffer to this multiple of the bytes received, whatever Content-Length
// says. A long body is then rarely moved, and clients that send nothing can't use up the budget.
const maxReserveFactor = 16

// nextBufferBytes returns how much room to make when the arrived bytes fill the buffer. size is the
// Content-Length, or -1. The steps lead up to it, so that the last copy is small.
func nextBufferBytes(arrived, size, limit int64) int64 {
	if size < 0 {
		if 2*arrived >= limit {
			return limit + 1 // one more shows that the body is too long
		}
		return 2 * arrived
	}
	for size > max(maxReserveFactor*arrived, minBuffer) {
		size = (size + maxReserveFactor - 1) / maxReserveFactor
	}
	return max(size, arrived+1)
}

var errClientGone = errors.New("the client left")

// readBody reads the whole body within the limits of size and time. Its errors
// are *apierror.Error, or errClientGone.
func (c *activeConfig) readBody(upload readDeadline, r *http.Request, u *requestBody) error {
	size, limit := r.ContentLength, c.MaxBodyBytes
	if size > limit {
		return tooLarge(limit)
	}
	if size == 0 {
		return nil
	}
	clock := uploadDeadline{upload: upload, idle: c.UploadIdle, end: time.Now().Add(c.UploadLimit)}
	for arrived := int64(0); ; arrived = int64(len(*u.buf)) {
		if err := u.grow(nextBufferBytes(arrived, size, limit)); err != nil {
			return err
		}
		switch err := fillBuffer(u.buf, r.Body, &clock, size); {
		case err == io.EOF:
			if int64(len(*u.buf)) > limit {
				return tooLarge(limit)
			}
			clock.stop()
			u.data = *u.buf
			return nil
		case err != nil:
			return uploadError(r, err)
		case int64(len(*u.buf)) > limit:
			return tooLarge(limit)
		}
	}
}

// fillBuffer reads until the buffer is full (nil) or the body has ended (io.EOF).
func fillBuffer(buf *[]byte, body io.Reader, clock *uploadDeadline, size int64) error {
	for len(*buf) < cap(*buf) {
		clock.arm()
		b := *buf
		n, err := body.Read(b[len(b):cap(b)])
		*buf = b[:len(b)+n]
		if err != nil {
			return err
		}
		if int64(len(*buf)) == size {
			return io.EOF
		}
	}
	return nil
}

// uploadDeadline keeps a read deadline ahead of a body that makes progress.
type uploadDeadline struct {
	upload readDeadline
	idle   time.Duration
	end    time.Time
	armed  time.Time
}

// arm moves the deadline, at most ten times per idle limit.
func (c *uploadDeadline) arm() {
	now := time.Now()
	if now.Sub(c.armed) < c.idle/10 {
		return
	}
	c.armed = now
	deadline := now.Add(c.idle)
	if deadline.After(c.end) {
		deadline = c.end
	}
	c.upload.SetReadDeadline(deadline) // a writer without deadlines is bounded by its server's
}

// stop lifts the deadline after the body. The server's further reads only detect a disconnect.
func (c *uploadDeadline) stop() { c.upload.SetReadDeadline(time.Time{}) }

func uploadError(r *http.Request, err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &apierror.Error{Status: http.StatusRequestTimeout, Code: "upload_timeout", Message: "The request body did not arrive in time. Send it without pauses."}
	case r.Context().Err() != nil, errors.Is(err, io.ErrUnexpectedEOF):
		return errClientGone
	default:
		return apierror.BadRequest("unreadable_body", "The request body could not be read: "+err.Error()+".", "")
	}
}

func tooLarge(limit int64) error {
	return &apierror.Error{
		Status: http.StatusRequestEntityTooLarge, Code: "body_too_large",
		Message: fmt.Sprintf("The request body exceeds %d bytes, the limit of this gateway.", limit),
	}
}

// readBody is the stage that reads the whole body.
func (x *admission) readBody() error {
	c := &x.client
	if coding := c.r.Header.Get("Content-Encoding"); coding != "" && coding != "identity" {
		c.header["Accept-Encoding"] = []string{"identity"}
		return &apierror.Error{Status: http.StatusUnsupportedMediaType, Code: "unsupported_encoding", Message: "The request body is encoded as " + apierror.Quote(coding) + ": send it uncompressed, since the gateway has to read it."}
	}
	x.body.headroom = x.headroom()
	if err := x.cfg.readBody(c.upload, c.r, &x.body); err != nil {
		return err
	}
	c.bodyRead, x.result.BodyBytes = true, int64(len(x.body.data))
	if !c.endpoint.custom { // some Windows tools write a byte order mark, which not all engines take
		x.body.data = bytes.TrimPrefix(x.body.data, []byte("\xef\xbb\xbf"))
	}
	return nil
}
