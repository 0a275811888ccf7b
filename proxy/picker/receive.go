package picker

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"time"

	filter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// phase is the part of an exchange that a message belongs to. Trailers belong to their body.
type phase uint8

const (
	requestHeaders phase = iota
	requestBody
	responseHeaders
	responseBody
	noMessage
)

var phaseNames = [...]string{"request_headers", "request_body or request_trailers", "response_headers", "response_body or response_trailers", "an empty message"}

// phaseOf returns a message's phase, and that of the message that must follow.
func phaseOf(m *extproc.ProcessingRequest) (own, next phase) {
	last := true
	switch part := m.GetRequest().(type) {
	case *extproc.ProcessingRequest_RequestHeaders:
		own, last = requestHeaders, part.RequestHeaders.GetEndOfStream()
	case *extproc.ProcessingRequest_RequestBody:
		own, last = requestBody, part.RequestBody.GetEndOfStream()
	case *extproc.ProcessingRequest_RequestTrailers:
		own = requestBody
	case *extproc.ProcessingRequest_ResponseHeaders:
		own, last = responseHeaders, part.ResponseHeaders.GetEndOfStream()
	case *extproc.ProcessingRequest_ResponseBody:
		own, last = responseBody, part.ResponseBody.GetEndOfStream()
	case *extproc.ProcessingRequest_ResponseTrailers:
		own = responseBody
	default:
		return noMessage, noMessage
	}
	if next = requestBody; own >= responseHeaders {
		next = responseBody
	}
	if last {
		next++
	}
	return own, next
}

// receive passes on the data plane's messages up to the response's end. It ends a stream that is
// closed early or out of order.
func (s *stream) receive() {
	for want := requestHeaders; want != noMessage && s.ctx.Err() == nil; {
		m, err := s.grpc.Recv()
		own, next := phaseOf(m)
		switch {
		case err == io.EOF:
			s.end(errClosedEarly)
		case status.Code(err) == codes.ResourceExhausted: // gRPC has ended the stream already
			s.report(errTooLarge)
			s.end(err)
		case err != nil:
			s.end(err)
		case own == responseHeaders && !s.forwarded.Load(): // the data plane has answered by itself
			s.end(errFinished)
		case own != want:
			s.end(malformed("got %s: want %s", phaseNames[own], phaseNames[want]))
		default:
			select {
			case s.messages <- m:
			case <-s.ctx.Done():
			}
		}
		want = next
	}
}

// checkMode refuses the modes in which a stream would stall. Older data planes don't name theirs.
func checkMode(m *extproc.ProcessingRequest) error {
	const duplex = filter.ProcessingMode_FULL_DUPLEX_STREAMED
	if c := m.GetProtocolConfig(); c != nil && (c.GetRequestBodyMode() != duplex || c.GetResponseBodyMode() != duplex) {
		return wrongMode("request_body_mode is %v and response_body_mode is %v: set both to %v", c.GetRequestBodyMode(), c.GetResponseBodyMode(), duplex)
	}
	if m.GetObservabilityMode() {
		return wrongMode("observability_mode ignores the picker's answers: switch it off")
	}
	return nil
}

// readRequest makes the request of a stream's first message. Its addresses are those of the data plane's
// connection.
func (s *stream) readRequest(ctx context.Context, m *extproc.ProcessingRequest) (*http.Request, error) {
	if err := checkMode(m); err != nil {
		return nil, err
	}
	pseudo := s.request.open(m.GetRequestHeaders(), s.messages)
	s.target, s.subset, s.request.body.ctx = pseudo.path, subsetHint(m), ctx
	target, err := url.ParseRequestURI(pseudo.path)
	if pseudo.path == "" || pseudo.method == "" {
		return nil, errNoPath
	} else if err != nil { // the client's fault, so the request path refuses it as unknown
		target = &url.URL{Path: pseudo.path}
	}
	r := http.Request{
		Method: pseudo.method, URL: target, Host: pseudo.authority, Header: s.request.header.Clone(),
		Proto: "HTTP/2.0", ProtoMajor: 2, Body: io.NopCloser(&s.request.body), ContentLength: s.request.length(),
		RemoteAddr: remoteAddress(ctx),
	}
	if connection, ok := peer.FromContext(ctx); ok {
		ctx = context.WithValue(ctx, http.LocalAddrContextKey, connection.LocalAddr)
	}
	return r.WithContext(ctx), nil
}

// AwaitResponse implements dataplane.Stream.
func (s *stream) AwaitResponse(ctx context.Context) (*http.Response, string, error) {
	var m *extproc.ProcessingRequest
	select {
	case m = <-s.messages:
	case <-ctx.Done():
		return nil, "", context.Cause(ctx)
	}
	pseudo := s.response.open(m.GetResponseHeaders(), s.messages)
	code, err := strconv.Atoi(pseudo.status)
	if err != nil || code < 200 || code > 599 {
		s.end(malformed("response_headers has the :status %.20q: want 200 to 599", pseudo.status))
		return nil, "", context.Cause(s.ctx)
	}
	s.status = code
	return &http.Response{StatusCode: code, ProtoMajor: 2, Header: s.response.header.Clone(), ContentLength: s.response.length()}, servedAddress(m), nil
}

// ResponseBody implements dataplane.Stream.
func (s *stream) ResponseBody(ctx context.Context) io.Reader {
	s.response.body.ctx = ctx
	return &s.response.body
}

// SetReadDeadline implements dataplane.Stream.
func (s *stream) SetReadDeadline(t time.Time) error {
	if s.request.body.deadline = nil; !t.IsZero() {
		s.request.body.deadline = time.After(time.Until(t))
	}
	return nil
}

// open takes a message's headers. Its body will come from pieces.
func (m *message) open(h *extproc.HttpHeaders, pieces <-chan *extproc.ProcessingRequest) (pseudo pseudoHeaders) {
	m.header, pseudo = readHeaders(h.GetHeaders())
	m.hasBody = !h.GetEndOfStream()
	m.body = bodyReader{pieces: pieces, ended: !m.hasBody}
	return pseudo
}

// length is the body's size in bytes, or -1 if it is unknown.
func (m *message) length() int64 {
	if !m.hasBody {
		return 0
	}
	if n, err := strconv.ParseInt(m.header.Get("Content-Length"), 10, 64); err == nil && n >= 0 {
		return n
	}
	return -1
}

// bodyReader joins the pieces of a body.
type bodyReader struct {
	ctx      context.Context
	pieces   <-chan *extproc.ProcessingRequest
	deadline <-chan time.Time // nil for none
	unread   []byte
	ended    bool
	trailers bool // they have ended it
}

// Read returns io.EOF together with the last bytes, if their piece says that they are the last.
func (b *bodyReader) Read(p []byte) (int, error) {
	for len(b.unread) == 0 && !b.ended {
		select {
		case m := <-b.pieces:
			piece := cmp.Or(m.GetRequestBody(), m.GetResponseBody())
			b.unread, b.trailers = piece.GetBody(), piece == nil
			b.ended = b.trailers || piece.GetEndOfStream()
		case <-b.deadline:
			return 0, os.ErrDeadlineExceeded
		case <-b.ctx.Done():
			return 0, context.Cause(b.ctx)
		}
	}
	n := copy(p, b.unread)
	if b.unread = b.unread[n:]; len(b.unread) > 0 {
		return n, nil
	}
	b.unread = nil // or a long answer would keep the request's last piece in memory
	if b.ended {
		return n, io.EOF
	}
	return n, nil
}

// awaitRequestEnd reads the empty piece or the trailers behind a body of known length.
func (s *stream) awaitRequestEnd() error {
	body := &s.request.body
	if !body.ended {
		body.deadline = time.After(openTimeout)
	}
	if n, err := body.Read(make([]byte, 1)); n > 0 || err != io.EOF {
		s.end(malformed("the request's body does not end at its content-length"))
	}
	return context.Cause(s.ctx)
}
