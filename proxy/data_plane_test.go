package proxy

import (
	"bytes"
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/structpb"

	"kvca/proxy/picker"
)

const destinationHeader = "x-gateway-destination-endpoint"

// dataPlane acts as Envoy with the ext_proc filter in FULL_DUPLEX_STREAMED mode: it forwards only what
// the picker sends back. Like GKE's, it tries the next address after a 503, and names the one that served.
type dataPlane struct {
	f       *virtualFleet
	server  *picker.Server
	picker  extproc.ExternalProcessorClient
	engines http.RoundTripper
	subset  any // the hint, nil for none
	// routePrefix is the prefix that its route matches. Like Envoy up to 1.38, it cuts that many bytes off
	// the path that the picker has left.
	routePrefix string
	// sendTo replaces the picked addresses, as Istio does for a pod that it does not know. It may be nil.
	sendTo func(picked []string) []string
}

// behindDataPlane is inVirtualFleet for clients that reach engines through a data plane.
func behindDataPlane(t *testing.T, name string, test func(*virtualFleet, *dataPlane), options ...rigOption) {
	inVirtualFleet(t, name, func(f *virtualFleet) {
		server, err := picker.New(picker.Config{
			Pick: f.proxy.Pick, Refused: f.proxy.NoteRefusedStream, Ready: f.proxy.Ready, WriteIdle: func() time.Duration { return time.Minute },
		})
		f.must(err)
		defer server.Close()
		go server.Serve(f.listen("picker"))
		dial := f.dialFrom("envoy")
		conn, err := grpc.NewClient("passthrough:picker:80", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<10)), grpc.WithStaticStreamWindowSize(1<<20),
			grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }))
		f.must(err)
		defer conn.Close()
		plane := &dataPlane{f: f, server: server, picker: extproc.NewExternalProcessorClient(conn), engines: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
		f.serve(f.listen("envoy"), &http.Server{Handler: plane})
		f.cut = server.CutRequests
		f.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return f.dialFrom("client")(ctx, network, "envoy:80")
		}
		test(f, plane)
		f.atRest() // while the connection is open
	}, options...)
}

type pickerStream = extproc.ExternalProcessor_ProcessClient

func (d *dataPlane) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	stream, err := d.picker.Process(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	http.NewResponseController(w).EnableFullDuplex()
	r.Header[":method"], r.Header[":path"] = []string{r.Method}, []string{r.RequestURI}
	first := requestHeaders(r.Header, r.ContentLength == 0)
	if d.subset != nil {
		first.MetadataContext = filterMetadata("envoy.lb.subset_hint", destinationHeader+"-subset", d.subset)
	}
	stream.Send(first)
	uploaded, responses := make(chan struct{}), make(chan *http.Response, 1)
	go func() {
		defer close(uploaded)
		if r.ContentLength != 0 {
			sendPieces(stream, r.Body, requestPiece)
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
			if named := m.DynamicMetadata.Fields["envoy.lb"].GetStructValue().Fields[destinationHeader].GetStringValue(); named != r.Header.Get(destinationHeader) {
				d.f.Errorf("the metadata names %q, and the header %q", named, r.Header.Get(destinationHeader))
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
			resp := <-responses
			maps.Copy(w.Header(), resp.Header)
			mutate(w.Header(), m.GetResponseHeaders().Response.HeaderMutation)
			if w.WriteHeader(resp.StatusCode); resp.ContentLength == 0 {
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
func (d *dataPlane) forward(stream pickerStream, r *http.Request, body []byte, responses chan<- *http.Response) {
	addresses := strings.Split(r.Header.Get(destinationHeader), ",")
	if d.sendTo != nil {
		addresses = d.sendTo(addresses)
	}
	target := r.Header[":path"][0]
	if strings.HasPrefix(r.RequestURI, d.routePrefix) {
		target = target[len(d.routePrefix):]
	}
	for i, address := range addresses {
		out, _ := http.NewRequestWithContext(r.Context(), r.Method, "http://"+address+target, bytes.NewReader(body))
		out.Header = r.Header.Clone()
		maps.DeleteFunc(out.Header, func(name string, _ []string) bool { return name[0] == ':' })
		resp, err := d.engines.RoundTrip(out)
		if err != nil {
			stream.CloseSend()
			return
		}
		defer resp.Body.Close()
		if resp.StatusCode == http.StatusServiceUnavailable && i < len(addresses)-1 {
			continue
		}
		responses <- resp
		m := responseHeaders(strconv.Itoa(resp.StatusCode), resp.Header, resp.ContentLength == 0)
		m.MetadataContext = filterMetadata("envoy.lb", destinationHeader+"-served", address)
		if stream.Send(m); resp.ContentLength != 0 {
			sendPieces(stream, resp.Body, responsePiece)
		}
		return
	}
}

// sendPieces ends a body with an empty piece, as Envoy does for HTTP/1.
func sendPieces(stream pickerStream, body io.Reader, piece func(string, bool) *extproc.ProcessingRequest) {
	for buf := make([]byte, 256<<10); ; {
		n, err := body.Read(buf)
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

func requestHeaders(h http.Header, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_RequestHeaders{RequestHeaders: envoyHeaders(last, h)}}
}

func responseHeaders(status string, h http.Header, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_ResponseHeaders{ResponseHeaders: envoyHeaders(last, http.Header{":status": {status}}, h)}}
}

func requestPiece(text string, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_RequestBody{RequestBody: &extproc.HttpBody{Body: []byte(text), EndOfStream: last}}}
}

func responsePiece(text string, last bool) *extproc.ProcessingRequest {
	return &extproc.ProcessingRequest{Request: &extproc.ProcessingRequest_ResponseBody{ResponseBody: &extproc.HttpBody{Body: []byte(text), EndOfStream: last}}}
}
