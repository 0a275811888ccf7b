package backend

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
)

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// recordAddress makes a dial remember where it has connected to.
func (b *Backend) recordAddress(dial dialFunc) dialFunc {
	if literal, err := netip.ParseAddrPort(b.base.Host); err == nil {
		b.address.Store(new(literal.String()))
		return dial
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err == nil {
			b.address.Store(new(conn.RemoteAddr().String()))
		}
		return conn, err
	}
}

// PlainAddress returns the IP:PORT at which another proxy reaches the backend: for a name, that of the
// latest health check. It is "" before the first one, and for https, since the other proxy would not
// know that it has to encrypt.
func (b *Backend) PlainAddress() string {
	if address := b.address.Load(); address != nil && b.base.Scheme != "https" {
		return *address
	}
	return ""
}

// Outgoing returns the target and the header as Do would send them. It does not change header.
func (b *Backend) Outgoing(target string, header http.Header) (string, http.Header) {
	var u url.URL
	b.joinURL(&u, target)
	return u.RequestURI(), b.outgoingHeader(header)
}

// TakesRequestFor reports whether a request that was prepared for other may be sent to b unchanged.
func (b *Backend) TakesRequestFor(other *Backend) bool {
	return b.base.Path == other.base.Path && b.keyHeader == other.keyHeader &&
		slices.Equal(b.authorization, other.authorization) && (other.Guarded() || !b.Guarded())
}

// Delegated is a request that another proxy sends to a backend, under the same stall watch as one of Do.
type Delegated struct{ trip roundTrip }

// Delegate starts watching a request. Close it, or the body that SetBody makes.
func (b *Backend) Delegate(ctx context.Context) *Delegated {
	d := new(Delegated)
	b.stalls.add(ctx, &d.trip)
	return d
}

// Context ends with the cause ErrLost or ErrPaused when a wait for the backend is in vain.
func (d *Delegated) Context() context.Context { return d.trip.ctx }

// LimitHeaderWait returns a context for the wait for the response's headers. After
// PoolConfig.HeaderTimeout, if that is set, it ends with an *Error as its cause.
func (b *Backend) LimitHeaderWait(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := b.pool.config.HeaderTimeout
	if limit <= 0 {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, limit, &Error{Backend: b.config.ID, Failure: HeaderTimeout, Err: os.ErrDeadlineExceeded})
}

// SetBody gives resp a body that behaves as one of Do. Reads of body must fail when Context ends.
func (d *Delegated) SetBody(resp *http.Response, body io.Reader) {
	resp.Body = io.NopCloser(body)
	d.trip.adopt(resp)
}

// Close ends the watch. A second call does no harm.
func (d *Delegated) Close() { d.trip.end() }
