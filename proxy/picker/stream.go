package picker

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	filter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	envoytype "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"kvca/proxy/picker/dataplane"
)

// Why a stream ends. After a clean end the data plane continues by itself, so a request that has no
// destination yet must end with an error.
var (
	errFinished    = errors.New("the picker has finished with the stream")
	errCutOff      = status.Error(codes.Aborted, "the response was cut off")
	errPanicked    = status.Error(codes.Internal, "the picker failed on this request; it has been logged")
	errClosedEarly = status.Error(codes.Canceled, "the data plane closed the stream before the response's end")
)

// stream is one request's dataplane.Stream. receive passes the data plane's messages to serve,
// which hands the request to the gateway's request path, Config.Pick. That calls the exported
// methods on the same goroutine, in this order: SetReadDeadline while it reads the body, Allows to
// ask whether the data plane accepts a backend's address, Forward to choose the backend,
// AwaitResponse and ResponseBody to read the response, and WriteHeader and WriteBody to pass it on.
// Reply responds in place of an engine, at any time before WriteHeader.
type stream struct {
	grpc      extproc.ExternalProcessor_ProcessServer
	ctx       context.Context // ends with the stream
	end       context.CancelCauseFunc
	messages  chan *extproc.ProcessingRequest    // in a valid order
	refused   func(reason, from, message string) // may be nil
	forwarded atomic.Bool                        // the request has its destination

	// The rest belongs to the request path's goroutine.
	writeIdle         time.Duration
	writeTimer        *time.Timer
	target            string   // the client's :path
	subset            []string // nil without a hint
	request, response message
	status            int  // of the response, as the data plane has it
	finished          bool // the client has a complete response
}

// message is a request or a response as the data plane has it.
type message struct {
	header  http.Header
	hasBody bool // the headers were not its end
	body    bodyReader
}

// processor is the external processing service.
type processor struct {
	extproc.UnimplementedExternalProcessorServer
	server *Server
}

// Process serves one request. It fails with InvalidArgument if the stream is malformed.
func (p processor) Process(call extproc.ExternalProcessor_ProcessServer) error {
	s := &stream{grpc: call, messages: make(chan *extproc.ProcessingRequest), refused: p.server.cfg.Refused, writeIdle: p.server.cfg.WriteIdle()}
	s.ctx, s.end = context.WithCancelCause(call.Context())
	s.start(p.server, s.receive)
	s.start(p.server, func() { s.end(s.serve(p.server)) })
	<-s.ctx.Done()
	cause := context.Cause(s.ctx)
	if cause == errFinished {
		return nil
	}
	if r, ok := cause.(*refusal); ok {
		s.report(r)
	}
	return cause
}

// start calls f on a goroutine of the server. A panic there ends only the stream.
func (s *stream) start(server *Server, f func()) {
	server.work.Go(func() {
		if !server.cfg.Guard(f) {
			s.end(errPanicked)
		}
	})
}

// report calls Config.Refused.
func (s *stream) report(r *refusal) {
	if s.refused != nil {
		s.refused(r.reason, remoteAddress(s.ctx), r.message)
	}
}

// remoteAddress is the data plane's end of a stream's connection.
func remoteAddress(ctx context.Context) string {
	if from, ok := peer.FromContext(ctx); ok {
		return from.Addr.String()
	}
	return ""
}

// serve runs the request path, and returns why the stream ends.
func (s *stream) serve(server *Server) error {
	var first *extproc.ProcessingRequest
	select {
	case first = <-s.messages:
	case <-time.After(openTimeout):
		return errNoRequest
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)
	defer context.AfterFunc(server.requests, func() { cancel(context.Cause(server.requests)) })()
	r, err := s.readRequest(ctx, first)
	if err != nil {
		return err
	}
	server.cfg.Pick(r, s)
	if !s.finished {
		return errCutOff
	}
	return errFinished
}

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

// phaseOf returns a message's phase, and the phase of the message that must follow.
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
		// The data plane has responded by itself.
		case own == responseHeaders && !s.forwarded.Load():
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

// checkMode rejects the modes in which a stream would stall. Older data planes don't report theirs.
func checkMode(m *extproc.ProcessingRequest) error {
	const duplex = filter.ProcessingMode_FULL_DUPLEX_STREAMED
	if c := m.GetProtocolConfig(); c != nil && (c.GetRequestBodyMode() != duplex || c.GetResponseBodyMode() != duplex) {
		return wrongMode("request_body_mode is %v and response_body_mode is %v: set both to %v", c.GetRequestBodyMode(), c.GetResponseBodyMode(), duplex)
	}
	if m.GetObservabilityMode() {
		return wrongMode("observability_mode ignores the picker's responses: switch it off")
	}
	return nil
}

// readRequest makes the request of a stream's first message. Its addresses come from the data
// plane's connection.
func (s *stream) readRequest(ctx context.Context, m *extproc.ProcessingRequest) (*http.Request, error) {
	if err := checkMode(m); err != nil {
		return nil, err
	}
	pseudo := s.request.open(m.GetRequestHeaders(), s.messages)
	s.target, s.subset, s.request.body.ctx = pseudo.path, subsetHint(m), ctx
	target, err := url.ParseRequestURI(pseudo.path)
	if pseudo.path == "" || pseudo.method == "" {
		return nil, errNoPath
	} else if err != nil { // the client's fault, so the request path rejects it as unknown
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

// open reads a message's headers. Its body will come from pieces.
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
	trailers bool // trailers have ended the body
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
	b.unread = nil // or a long response would keep the request's last piece in memory
	if b.ended {
		return n, io.EOF
	}
	return n, nil
}

// awaitRequestEnd reads the empty piece or the trailers after a body of known length.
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

// maxPieceBytes keeps a message below 64 KiB, the limit of some data planes.
const maxPieceBytes = 62_000

// dataPlaneHeaders stay as the data plane has them: it knows the client, and makes the request.
var dataPlaneHeaders = []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "User-Agent"}

// send has encoded m when it returns. An error has ended the stream.
func (s *stream) send(m *extproc.ProcessingResponse) error {
	if err := s.ctx.Err(); err != nil {
		return err
	}
	if s.writeTimer == nil {
		s.writeTimer = time.AfterFunc(s.writeIdle, func() { s.end(errWriteStalled) })
	} else {
		s.writeTimer.Reset(s.writeIdle)
	}
	defer s.writeTimer.Stop()
	err := s.grpc.Send(m)
	if err != nil {
		s.end(err)
	}
	return err
}

// Forward implements dataplane.Stream. It changes to.Header.
func (s *stream) Forward(to dataplane.Destination) error {
	if err := s.awaitRequestEnd(); err != nil {
		return err
	}
	addresses := strings.Join(to.Addresses, ",")
	to.Header.Set(destinationKey, addresses) // which replaces a client's own
	if !to.HidesClient {
		for _, name := range dataPlaneHeaders {
			to.Header[name] = s.request.header[name]
		}
	}
	if to.Target != "" && to.Target != s.target {
		to.Header[":path"] = []string{to.Target}
	}
	if s.request.hasBody {
		to.Header.Set("Content-Length", strconv.Itoa(len(to.Body)))
	}
	s.forwarded.Store(true)
	err := s.send(&extproc.ProcessingResponse{
		Response:        &extproc.ProcessingResponse_RequestHeaders{RequestHeaders: s.request.changeHeader(to.Header)},
		DynamicMetadata: destinationMetadata(addresses),
	})
	if err != nil {
		return err
	}
	return s.sendBody(&s.request, to.Body, true)
}

// Reply implements dataplane.Stream.
func (s *stream) Reply(status int, header http.Header, body []byte) error {
	s.finished = true
	return s.send(&extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_ImmediateResponse{ImmediateResponse: &extproc.ImmediateResponse{
		Status: &envoytype.HttpStatus{Code: envoytype.StatusCode(status)}, Headers: headerMutation(nil, header), Body: body, Details: "kvca",
	}}})
}

// WriteHeader implements dataplane.Stream.
func (s *stream) WriteHeader(status int, header http.Header) error {
	if status != s.status { // the engine has disguised its own failure
		header = header.Clone()
		header[":status"] = []string{strconv.Itoa(status)}
	}
	return s.send(&extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_ResponseHeaders{ResponseHeaders: s.response.changeHeader(header)}})
}

// WriteBody implements dataplane.Stream.
func (s *stream) WriteBody(piece []byte, last bool) error {
	s.finished = last
	return s.sendBody(&s.response, piece, last)
}

func (m *message) changeHeader(to http.Header) *extproc.HeadersResponse {
	return &extproc.HeadersResponse{Response: &extproc.CommonResponse{HeaderMutation: headerMutation(m.header, to)}}
}

// sendBody sends bytes of a message's body, and ends it the way the data plane did.
func (s *stream) sendBody(m *message, data []byte, last bool) error {
	isRequest := m == &s.request
	for more := m.hasBody; more; {
		piece := data[:min(len(data), maxPieceBytes)]
		data = data[len(piece):]
		more = len(data) > 0
		if err := s.send(bodyPiece(isRequest, piece, last && !more && !m.body.trailers)); err != nil {
			return err
		}
	}
	switch unchanged := new(extproc.TrailersResponse); {
	case !last || !m.body.trailers:
		return nil
	case isRequest:
		return s.send(&extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_RequestTrailers{RequestTrailers: unchanged}})
	default:
		return s.send(&extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_ResponseTrailers{ResponseTrailers: unchanged}})
	}
}

func bodyPiece(isRequest bool, piece []byte, last bool) *extproc.ProcessingResponse {
	body := &extproc.BodyResponse{Response: &extproc.CommonResponse{BodyMutation: &extproc.BodyMutation{
		Mutation: &extproc.BodyMutation_StreamedResponse{StreamedResponse: &extproc.StreamedBodyResponse{Body: piece, EndOfStream: last}},
	}}}
	if isRequest {
		return &extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_RequestBody{RequestBody: body}}
	}
	return &extproc.ProcessingResponse{Response: &extproc.ProcessingResponse_ResponseBody{ResponseBody: body}}
}

// Names of the endpoint picker protocol.
const (
	balancerNamespace = "envoy.lb"
	subsetNamespace   = "envoy.lb.subset_hint"
	destinationKey    = "x-gateway-destination-endpoint" // of a header too
	subsetKey         = destinationKey + "-subset"
	servedKey         = destinationKey + "-served"
)

func metadataValue(m *extproc.ProcessingRequest, namespace, key string) *structpb.Value {
	return m.GetMetadataContext().GetFilterMetadata()[namespace].GetFields()[key]
}

// subsetHint returns the sorted IP:PORT or IP entries of a hint, which is a list or a text with
// commas. It returns nil only if there is no hint: an empty one allows nothing.
func subsetHint(m *extproc.ProcessingRequest) []string {
	hint := metadataValue(m, subsetNamespace, subsetKey)
	if hint == nil {
		return nil
	}
	subset := []string{}
	for _, v := range append(hint.GetListValue().GetValues(), hint) {
		subset = append(subset, strings.FieldsFunc(v.GetStringValue(), func(r rune) bool { return r == ',' || r == ' ' })...)
	}
	slices.Sort(subset)
	return subset
}

// Allows implements dataplane.Stream.
func (s *stream) Allows(address string) bool {
	if s.subset == nil {
		return true
	}
	ip, _, _ := net.SplitHostPort(address) // no entry is empty
	_, byAddress := slices.BinarySearch(s.subset, address)
	_, byIP := slices.BinarySearch(s.subset, ip)
	return byAddress || byIP
}

// servedAddress returns the IP:PORT that has served a request, as netip writes it, or "" for none.
func servedAddress(m *extproc.ProcessingRequest) string {
	served, err := netip.ParseAddrPort(metadataValue(m, balancerNamespace, servedKey).GetStringValue())
	if err != nil {
		return ""
	}
	return netip.AddrPortFrom(served.Addr().Unmap(), served.Port()).String()
}

func destinationMetadata(addresses string) *structpb.Struct {
	inner := &structpb.Struct{Fields: map[string]*structpb.Value{destinationKey: structpb.NewStringValue(addresses)}}
	return &structpb.Struct{Fields: map[string]*structpb.Value{balancerNamespace: structpb.NewStructValue(inner)}}
}
