package backend

import (
	"context"
	"errors"
	"fmt"
	"net/http"
)

// ErrStaleConnection says that a request met a connection which the backend had just closed. The
// backend is probably well, and probably never saw the request.
var ErrStaleConnection = errors.New("the backend closed an idle connection")

// PostOnce is Do for a request that must not arrive twice. Where Do would send it again, the error
// wraps ErrStaleConnection.
func (b *Backend) PostOnce(ctx context.Context, target string, header http.Header, body []byte) (*http.Response, error) {
	resp, stale, err := b.attempt(ctx, http.MethodPost, target, b.outgoingHeader(header), body)
	if stale {
		b.data.CloseIdleConnections()
		err = fmt.Errorf("%w: %w", ErrStaleConnection, err)
	}
	return resp, err
}
