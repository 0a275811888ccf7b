// Package simenvoy plays Envoy in front of the endpoint picker. Only tests and benchmarks import it.
package simenvoy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/structpb"
)

// DestinationHeader is where the picker names the engines' addresses.
const DestinationHeader = "x-gateway-destination-endpoint"

// Plane acts as Envoy with the ext_proc filter in FULL_DUPLEX_STREAMED mode: it forwards only what the
// picker sends back. Like GKE's, it tries the next address after a 503, and names the one that served.
type Plane struct {
	Picker  extproc.ExternalProcessorClient
	Engines http.RoundTripper
	// Errorf gets the picker's violations of the protocol.
	Errorf func(format string, args ...any)
	// Subset is the hint, nil for none.
	Subset any
	// RoutePrefix is the prefix that its route matches. Like Envoy up to 1.38, it cuts that many bytes off
	// the path that the picker has left.
	RoutePrefix string
	// SendTo replaces the picked addresses, as Istio does for a pod that it does not know. It may be nil.
	SendTo func(picked []string) []string

	conn *grpc.ClientConn
}

// New makes a plane for the picker at HOST:PORT. The caller serves it, and closes it.
func New(dialTCP func(ctx context.Context, address string) (net.Conn, error), picker string, errorf func(string, ...any)) (*Plane, error) {
	conn, err := grpc.NewClient("passthrough:"+picker, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<10)), grpc.WithStaticStreamWindowSize(1<<20), grpc.WithContextDialer(dialTCP))
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return dialTCP(ctx, address) }
	engines := &http.Transport{DialContext: dial, DisableKeepAlives: true}
	return &Plane{Picker: extproc.NewExternalProcessorClient(conn), Engines: engines, Errorf: errorf, conn: conn}, nil
}

// Close closes the connection to the picker.
func (d *Plane) Close() { _ = d.conn.Close() } // it fails only if it is closed

type pickerStream = extproc.ExternalProcessor_ProcessClient

// ServeHTTP carries one request of a client.
func (d *Plane) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	stream, err := d.Picker.Process(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	http.NewResponseController(w).EnableFullDuplex()
	r.Header[":method"], r.Header[":path"] = []string{r.Method}, []string{r.RequestURI}
	first := RequestHeaders(r.Header, r.ContentLength == 0)
	if d.Subset != nil {
		first.MetadataContext = filterMetadata("envoy.lb.subset_hint", DestinationHeader+"-subset", d.Subset)
	}
	stream.Send(first)
	uploaded, responses := make(chan struct{}), make(chan *http.Response, 1)
	go func() {
		defer close(uploaded)
		if r.ContentLength != 0 {
			sendPieces(stream, r.Body, RequestPiece)
		}
	}()
	var body []byte
	forward := func() {
		<-uploaded
		d.forward(stream, r, body, responses)
	}
	for {
		m, err := stream.Recv()
		switch {
		case err != nil:
			panic(http.ErrAbortHandler)
		case m.GetImmediateResponse() != nil:
			reply := m.GetImmediateResponse()
			mutate(w.Header(), reply.Headers)
			w.WriteHeader(int(reply.Status.Code))
			w.Write(reply.Body)
			return
		case m.GetRequestHeaders() != nil:
			mutate(r.Header, m.GetRequestHeaders().Response.HeaderMutation)
			if named := m.DynamicMetadata.Fields["envoy.lb"].GetStructValue().Fields[DestinationHeader].GetStringValue(); named != r.Header.Get(DestinationHeader) {
				d.Errorf("the metadata names %q, and the header %q", named, r.Header.Get(DestinationHeader))
			}
			if r.ContentLength == 0 {
				go forward()
			}
		case m.GetRequestBody() != nil:
			piece := m.GetRequestBody().Response.BodyMutation.GetStreamedResponse()
			if body = append(body, piece.Body...); piece.EndOfStream {
				go forward()
			}
		case m.GetResponseHeaders() != nil:
			resp := *<-responses
			maps.Copy(w.Header(), resp.Header)
			mutate(w.Header(), m.GetResponseHeaders().Response.HeaderMutation)
			if changed, err := strconv.Atoi(w.Header().Get(":status")); err == nil {
				w.Header().Del(":status")
				resp.StatusCode = changed
			}
			w.WriteHeader(resp.StatusCode)
			if resp.ContentLength == 0 {
				return
			}
		default:
			piece := m.GetResponseBody().Response.BodyMutation.GetStreamedResponse()
			if w.Write(piece.Body); piece.EndOfStream {
				return
			}
			w.(http.Flusher).Flush()
		}
	}
}

// forward sends the request to an engine, and the engine's response to the picker.
func (d *Plane) forward(stream pickerStream, r *http.Request, body []byte, responses chan<- *http.Response) {
	addresses := strings.Split(r.Header.Get(DestinationHeader), ",")
	if d.SendTo != nil {
		addresses = d.SendTo(addresses)
	}
	target := r.Header[":path"][0]
	if strings.HasPrefix(r.RequestURI, d.RoutePrefix) {
		target = target[len(d.RoutePrefix):]
	}
	for i, address := range addresses {
		out, _ := http.NewRequestWithContext(r.Context(), r.Method, "http://"+address+target, bytes.NewReader(body))
		out.Header = r.Header.Clone()
		maps.DeleteFunc(out.Header, func(name string, _ []string) bool { return name[0] == ':' })
		resp, err := d.Engines.RoundTrip(out)
		if err != nil && r.Context().Err() != nil { // Envoy makes no reply for a client that has left
			return
		}
		if err != nil {
			resp = localReply(err)
		}
		defer resp.Body.Close()
		if resp.StatusCode == http.StatusServiceUnavailable && i < len(addresses)-1 {
			continue
		}
		responses <- resp
		m := ResponseHeaders(strconv.Itoa(resp.StatusCode), resp.Header, resp.ContentLength == 0)
		m.MetadataContext = filterMetadata("envoy.lb", DestinationHeader+"-served", address)
		if stream.Send(m); resp.ContentLength != 0 {
			sendPieces(stream, resp.Body, ResponsePiece)
		}
		return
	}
}

// localReply is Envoy's own answer to a connection that has failed. It passes the picker like an engine's.
func localReply(err error) *http.Response {
	reason := "connection termination"
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		reason = "remote connection failure"
	}
	text := "upstream connect error or disconnect/reset before headers. reset reason: " + reason
	return &http.Response{
		StatusCode: http.StatusServiceUnavailable, Header: http.Header{"Content-Type": {"text/plain"}},
		ContentLength: int64(len(text)), Body: io.NopCloser(strings.NewReader(text)),
	}
}

// sendPieces ends a body with an empty piece, as Envoy does for HTTP/1.
func sendPieces(stream pickerStream, body io.Reader, piece func(string, bool) *extproc.ProcessingRequest) {
	buf := pieceBuffers.Get().(*pieceBuffer)
	defer pieceBuffers.Put(buf)
	for {
		n, err := body.Read(buf[:])
		switch {
		case n > 0 && stream.Send(piece(string(buf[:n]), false)) != nil:
		case err == io.EOF:
			stream.Send(piece("", true))
		case err != nil:
			stream.CloseSend()
		default:
			continue
		}
		return
	}
}

func mutate(h http.Header, m *extproc.HeaderMutation) {
	for _, name := range m.RemoveHeaders {
		h.Del(name)
	}
	for _, set := range m.SetHeaders {
		if set.AppendAction == core.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD {
			h.Del(set.Header.Key)
		}
		h.Add(set.Header.Key, string(set.Header.RawValue))
	}
}

func filterMetadata(namespace, key string, value any) *core.Metadata {
	fields, _ := structpb.NewStruct(map[string]any{key: value})
	return &core.Metadata{FilterMetadata: map[string]*structpb.Struct{namespace: fields}}
}

func envoyHeaders(last bool, headers ...http.Header) *extproc.HttpHeaders {
	m := new(core.HeaderMap)
	for _, h := range headers {
		for name, values := range h {
			for _, value := range values {
				m.Headers = append(m.Headers, &core.HeaderValue{Key: strings.ToLower(name), RawValue: []byte(value)})
			}
		}
	}
	return &extproc.HttpHeaders{Headers: m, EndOfStream: last}
}

// RequestHeaders is a stream's first message. last says that no body follows.
func RequestHeaders(h http.Header, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_RequestHeaders{RequestHeaders: envoyHeaders(last, h)}}
}

// ResponseHeaders is the first message of a response. last says that no body follows.
func ResponseHeaders(status string, h http.Header, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_ResponseHeaders{ResponseHeaders: envoyHeaders(last, http.Header{":status": {status}}, h)}}
}

// RequestPiece is a part of a request's body.
func RequestPiece(text string, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_RequestBody{RequestBody: &extproc.HttpBody{Body: []byte(text), EndOfStream: last}}}
}

// ResponsePiece is a part of a response's body.
func ResponsePiece(text string, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_ResponseBody{ResponseBody: &extproc.HttpBody{Body: []byte(text), EndOfStream: last}}}
}

// pieceBuffer holds the largest piece of a body.
type pieceBuffer [256 << 10]byte

var pieceBuffers = sync.Pool{New: func() any { return new(pieceBuffer) }}
