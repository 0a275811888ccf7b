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
	"sync/atomic"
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

// bodyBudget bounds the bytes that bodies take together.
type bodyBudget struct {
	limit int64
	used  atomic.Int64
}

func (b *bodyBudget) reserve(n int64) bool {
	if b.used.Add(n) <= b.limit {
		return true
	}
	b.used.Add(-n)
	return false
}

func (b *bodyBudget) release(n int64) { b.used.Add(-n) }

// requestBody is one body that is being read or held.
type requestBody struct {
	data      []byte // what backends get; in buf unless it was edited
	unspliced []byte // data before the model's name was replaced, if it was

	buf    *[]byte
	booked int64 // bytes of the budget
	budget *bodyBudget
}

// release frees the buffer and its share of the budget. The body must not be read afterwards. A
// second call does nothing.
func (u *requestBody) release() {
	if u.buf != nil {
		putBuffer(u.buf)
		u.buf = nil
	}
	u.budget.release(u.booked)
	u.booked, u.data, u.unspliced = 0, nil, nil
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
func (u *requestBody) book(n int) error {
	if !u.budget.reserve(int64(n) - u.booked) {
		return apierror.Unavailable("gateway_busy", fmt.Sprintf("The gateway already holds %d bytes of request bodies, its limit. Try again shortly.", u.budget.used.Load()))
	}
	u.booked = int64(n)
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
	if err := x.cfg.readBody(c.upload, c.r, &x.body); err != nil {
		return err
	}
	c.bodyRead, x.result.BodyBytes = true, int64(len(x.body.data))
	if !c.endpoint.custom { // some Windows tools write a byte order mark, which not all engines take
		x.body.data = bytes.TrimPrefix(x.body.data, []byte("\xef\xbb\xbf"))
	}
	return nil
}
