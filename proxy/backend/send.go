package backend

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"kvca/proxy/internal/dialect"
	"kvca/proxy/internal/upstream"
)

// newClient makes the backend's HTTP client. It fails if the files for TLS can't be read.
func (b *Backend) newClient() (*upstream.Client, error) {
	pool := &b.pool.config
	c := upstream.Config{
		Backend: b.config.ID, Base: b.base, Dial: pool.Dial,
		MaxConns: pool.MaxConns, ConnectTimeout: pool.ConnectTimeout, HeaderTimeout: pool.HeaderTimeout,
		IdleTimeout: pool.IdleTimeout, UpgradeTimeout: pool.UpgradeTimeout, LostAfter: pool.LostAfter,
		ProbeHeader: b.probeHeader, PingPath: dialect.ModelsPath,
		OnRefused: b.markUnreachable, HasOtherBackend: b.hasOtherBackend, Logger: b.pool.log,
		ClosesPortLast: func() bool { return dialect.ClosesPortLast(b.owner()) },
	}
	if pool.Resolver != nil {
		c.Dial = pool.Resolver.Dialer(c.Dial)
	}
	if b.base.Scheme == "https" {
		var err error
		if c.TLS, err = tlsConfig(b.config); err != nil {
			return nil, err
		}
	}
	return upstream.New(c), nil
}

// owner is the owned_by of the engine's first model card, "" if it has listed none.
func (b *Backend) owner() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.engine.cards) == 0 {
		return ""
	}
	return b.engine.cards[0].OwnedBy
}

// Do sends a request with the backend's key, and returns the response, whose body the caller closes.
// target is the path and query as the client sent them. The header is not changed. Failures are of type
// *Error, for Classify and Report, except for the context's own. See upstream.Client.Do for the rest.
func (b *Backend) Do(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return b.client.Do(ctx, method, target, b.outgoingHeader(header), body)
}

// DoCommand is Do for a control request. It has connections of its own, so it never waits for the requests that it would end.
func (b *Backend) DoCommand(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	return b.client.DoCommand(ctx, method, target, b.outgoingHeader(header), body)
}

// DoAsAdmin is DoCommand with Config.AdminKey, if there is one.
func (b *Backend) DoAsAdmin(ctx context.Context, method, target string, header http.Header, body []byte) (*http.Response, error) {
	if b.config.AdminKey == "" {
		return b.DoCommand(ctx, method, target, header, body)
	}
	admin := make(http.Header, len(header))
	maps.Copy(admin, header)
	for _, name := range clientSecrets {
		delete(admin, name)
	}
	admin = b.outgoingHeader(admin)
	admin["Authorization"] = []string{"Bearer " + b.config.AdminKey}
	return b.client.DoCommand(ctx, method, target, admin, body)
}

// PostOnce is Do for a request that must not arrive twice. Where Do would send it again, the error
// wraps ErrStaleConnection.
func (b *Backend) PostOnce(ctx context.Context, target string, header http.Header, body []byte) (*http.Response, error) {
	return b.client.PostOnce(ctx, target, b.outgoingHeader(header), body)
}

// Upgrade is Do for a WebSocket. The body of a 101 is the connection itself: see upstream.Client.Upgrade.
func (b *Backend) Upgrade(ctx context.Context, target string, header http.Header) (*http.Response, error) {
	return b.client.Upgrade(ctx, target, b.outgoingHeader(header))
}

// Delegate starts watching a request that another proxy sends. Close it, or the body that SetBody makes.
func (b *Backend) Delegate(ctx context.Context) *Delegated { return b.client.Delegate(ctx) }

// LimitHeaderWait returns a context for the wait for a delegated request's headers. After
// PoolConfig.HeaderTimeout, if that is set, it ends with an *Error as its cause.
func (b *Backend) LimitHeaderWait(ctx context.Context) (context.Context, context.CancelFunc) {
	return b.client.LimitHeaderWait(ctx)
}

// PlainAddress returns the IP:PORT at which another proxy reaches the backend: for a name, that of the
// latest health check. It is "" before the first one, and for https, since the other proxy would not
// know that it has to encrypt.
func (b *Backend) PlainAddress() string { return b.client.PlainAddress() }

// Outgoing returns the target and the header as Do would send them. It does not change header.
func (b *Backend) Outgoing(target string, header http.Header) (string, http.Header) {
	return b.client.RequestURI(target), b.outgoingHeader(header)
}

// TakesRequestFor reports whether a request that was prepared for other may be sent to b unchanged.
func (b *Backend) TakesRequestFor(other *Backend) bool {
	return b.base.Path == other.base.Path && b.keyHeader == other.keyHeader &&
		slices.Equal(b.authorization, other.authorization) && (other.Guarded() || !b.Guarded())
}

// outgoingHeader is the header as this backend is sent it: with the gateway's mark against
// loops and the backend's key. The caller's map is left alone: it may go to another
// backend next.
func (b *Backend) outgoingHeader(header http.Header) http.Header {
	marked := b.pool.HasPassed(header)
	if marked && b.authorization == nil {
		return header
	}
	if header = maps.Clone(header); header == nil {
		header = make(http.Header, 2)
	}
	if !marked {
		b.pool.MarkPassed(header)
	}
	if b.authorization != nil {
		for _, name := range clientSecrets {
			delete(header, name)
		}
		header[b.keyHeader] = b.authorization
	}
	return header
}

// clientSecrets are the headers that carry clients' credentials. A backend with a key of its own
// has no use for them.
var clientSecrets = [...]string{"Authorization", "X-Api-Key", "Api-Key", "Cookie"}
