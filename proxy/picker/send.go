package picker

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	envoytype "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"kvca/proxy/internal/dataplane"
)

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
	for _, name := range dataPlaneHeaders {
		to.Header[name] = s.request.header[name]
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
