package intake

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"kvca/proxy/request/apierror"
	"kvca/proxy/request/setup"
)

// ErrClientGone ends a request whose client has closed its connection or stream.
var ErrClientGone = errors.New("the client left")

// readUpload reads the whole body within the limits of size and time. Its errors
// are *apierror.Error, or ErrClientGone.
func (u *Body) readUpload(c *setup.ActiveConfig, upload ReadDeadline, r *http.Request) error {
	size, limit := r.ContentLength, c.MaxBodyBytes
	if size > limit {
		return apierror.BodyTooLarge(limit)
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
				return apierror.BodyTooLarge(limit)
			}
			clock.stop()
			u.Data = *u.buf
			return nil
		case err != nil:
			return uploadError(c, r, err)
		case int64(len(*u.buf)) > limit:
			return apierror.BodyTooLarge(limit)
		}
	}
}

// maxReserveFactor limits a buffer to this multiple of the bytes received, whatever Content-Length
// says. A long body is then rarely moved, and clients that send nothing can't use up the budget.
const maxReserveFactor = 16

// nextBufferBytes returns the next buffer size when the arrived bytes fill the buffer. size is the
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

// fillBuffer reads until the buffer is full (nil) or the body has ended (io.EOF).
func fillBuffer(buf *[]byte, body io.Reader, clock *uploadDeadline, size int64) error {
	for len(*buf) < uploadRoom(*buf) {
		clock.arm()
		b := *buf
		n, err := body.Read(b[len(b):uploadRoom(b)])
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
	upload ReadDeadline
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

func uploadError(c *setup.ActiveConfig, r *http.Request, err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &apierror.Error{
			Status: http.StatusRequestTimeout, Code: "upload_timeout",
			Message: fmt.Sprintf("The request body did not arrive in time: it may pause for %v, and take %v in all.", c.UploadIdle, c.UploadLimit),
		}
	case r.Context().Err() != nil, errors.Is(err, io.ErrUnexpectedEOF):
		return ErrClientGone
	default:
		return apierror.BadRequest("unreadable_body", "The request body could not be read: "+err.Error()+".", "")
	}
}
