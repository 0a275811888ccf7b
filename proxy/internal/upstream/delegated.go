package upstream

import (
	"context"
	"io"
	"net/http"
	"os"
)

// Delegated is a request that another proxy sends to a backend, under the same stall watch as one of Do.
type Delegated struct{ trip roundTrip }

// Delegate starts watching a request. Close it, or the body that SetBody makes.
func (c *Client) Delegate(ctx context.Context) *Delegated {
	d := new(Delegated)
	c.stalls.add(ctx, &d.trip)
	return d
}

// Context ends with the cause ErrLost or ErrPaused when a wait for the backend is in vain.
func (d *Delegated) Context() context.Context { return d.trip.ctx }

// LimitHeaderWait returns a context for the wait for the response's headers. After
// Config.HeaderTimeout, if that is set, it ends with an *Error as its cause.
func (c *Client) LimitHeaderWait(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := c.config.HeaderTimeout
	if limit <= 0 {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, limit, &Error{Backend: c.config.Backend, Failure: HeaderTimeout, Err: os.ErrDeadlineExceeded})
}

// SetBody gives resp a body that behaves as one of Do. Reads of body must fail when Context ends.
func (d *Delegated) SetBody(resp *http.Response, body io.Reader) {
	resp.Body = io.NopCloser(body)
	d.trip.adopt(resp)
}

// Close ends the watch. A second call does no harm.
func (d *Delegated) Close() { d.trip.end() }
