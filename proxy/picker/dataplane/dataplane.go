// Package dataplane is what the request path needs of another proxy, such as Envoy, that carries a
// request while the gateway only picks its endpoint.
package dataplane

import (
	"context"
	"io"
	"net/http"
	"time"
)

// Stream is the data plane's side of one request. One goroutine calls its methods, in this order. A
// failed write means that the stream has ended.
type Stream interface {
	// SetReadDeadline makes reads of the request's body fail with os.ErrDeadlineExceeded from that
	// time on. Zero is never.
	SetReadDeadline(time.Time) error
	// Allows reports whether the data plane accepts the endpoint at IP:PORT for this request.
	Allows(address string) bool
	// Forward makes the data plane send the request.
	Forward(Destination) error
	// AwaitResponse returns the response without a body, and the IP:PORT that has served it, or ""
	// if the data plane does not say. It fails when ctx ends.
	AwaitResponse(ctx context.Context) (resp *http.Response, served string, err error)
	// ResponseBody returns the response's body. Its reads fail when ctx ends.
	ResponseBody(ctx context.Context) io.Reader
	// Reply responds to the client in place of an engine. It may come at any time before
	// WriteHeader.
	Reply(status int, header http.Header, body []byte) error
	// WriteHeader gives the client this status and header in place of the response's.
	WriteHeader(status int, header http.Header) error
	// WriteBody gives the client a piece of the body. A response without a last piece is aborted.
	WriteBody(piece []byte, last bool) error
}

// Destination is a request as its backend is to get it.
type Destination struct {
	// Addresses has the chosen IP:PORT, and then those for retries.
	Addresses []string
	// Target is the path and the query; "" leaves the client's.
	Target string
	Header http.Header
	Body   []byte
	// HidesClient says that the data plane's own headers about the client are removed too.
	HidesClient bool
}
