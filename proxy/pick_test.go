package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	filter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"

	"kvca/bench/lab/simenvoy"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/picker"
)

func TestPickerChoosesAddresses(t *testing.T) {
	longtest.SkipIfShort(t)
	behindDataPlane(t, "within the subset", func(f *virtualFleet, plane *dataPlane) {
		f.add("a", chatAnswer)
		f.add("b", chatAnswer)
		address := f.pool.Get("b").PlainAddress()
		for _, plane.Subset = range []any{address, []any{"192.0.2.1:80", address}, "192.0.2.1, " + strings.TrimSuffix(address, ":80")} {
			for i := range 8 {
				if r := f.ask(chatPath, chat(long(i, 100))); r.backend != "b" {
					f.Errorf("subset %v: %v", plane.Subset, r)
				}
			}
		}
		for _, plane.Subset = range []any{"", []any{}, address + "1", 7} {
			f.want(f.ask(chatPath, chat("hi")), 503, "no_endpoint")
		}
	})
	behindDataPlane(t, "never the client's", func(f *virtualFleet, _ *dataPlane) {
		f.add("a", repeatsRequest)
		f.start("private", status(418))
		f.want(f.ask(chatPath, chat("hi"), simenvoy.DestinationHeader, "private:80", "X-Forwarded-For", "192.0.2.9"), 200, "X-Forwarded-For:[192.0.2.9]")
		f.want(f.request("GET", "http://gateway/v1/realtime?model=m", ""), 501, "--listen")
	})
	behindDataPlane(t, "none that needs TLS", func(f *virtualFleet, _ *dataPlane) {
		f.scheme = "https"
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 503, "https")
	})
	behindDataPlane(t, "the fallback that serves has the load and the prompt", func(f *virtualFleet, _ *dataPlane) {
		api := streamAPIs["chat"]
		a := f.add("a", chatAnswer)
		f.ask(chatPath, chat(long(1, 4000)))
		a.answer(status(503))
		f.start("keyed", status(418))
		f.register(backend.Config{ID: "keyed", APIKey: "other"})
		f.add("b", api.sends(api.token, delayed(time.Minute, func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, api.ending)
			if named := r.Header.Get(simenvoy.DestinationHeader); strings.Count(named, ",") > 1 {
				f.Errorf("%s includes a backend with another key", named)
			}
		})))
		turns := []string{long(1, 4000), "yes", long(2, 4000)}
		moved := f.begin(chatPath, chat(turns...))
		time.Sleep(time.Second)
		if onA, onB := f.ledger.Load(f.facts("a").Number), f.ledger.Load(f.facts("b").Number); onA.Active != 0 || onB.Active != 1 {
			f.Errorf("a has the load %+v, and b %+v", onA, onB)
		}
		f.want(<-moved, 200, api.ending)
		a.answer(chatAnswer)
		if r := f.ask(chatPath, chat(append(turns, "yes", "go on")...)); r.backend != "b" {
			f.Errorf("the follow-up: %v", r)
		}
	}, with(func(c *rigConfig) { c.PickerFallbacks = 2 }))
}

func TestPickerStreamsEndWithoutLoad(t *testing.T) {
	longtest.SkipIfShort(t)
	type script = []*extproc.ProcessingRequest
	post := http.Header{":method": {"POST"}, ":path": {chatPath}}
	head, body, ok := simenvoy.RequestHeaders(post, false), simenvoy.RequestPiece(chat(long(1, 2000)), true), simenvoy.ResponseHeaders("200", nil, false)
	buffered := simenvoy.RequestHeaders(post, false)
	buffered.ProtocolConfig = &extproc.ProtocolConfiguration{RequestBodyMode: filter.ProcessingMode_BUFFERED}
	post.Set("Content-Length", "13")
	sized, short := simenvoy.RequestHeaders(post, false), simenvoy.RequestPiece(`{"model":"m"}`, false)
	large := simenvoy.ResponsePiece(saying(strings.Repeat("x", 2<<20)), false)
	for name, c := range map[string]struct {
		sent   script
		code   codes.Code
		last   string // in the error, or else in the last message
		reason string // of a refusal
	}{
		"silence":                 {nil, codes.DeadlineExceeded, "no request_headers", "no_request"},
		"an empty message":        {script{{}}, codes.InvalidArgument, "an empty message", "malformed"},
		"a body first":            {script{body}, codes.InvalidArgument, "want request_headers", "malformed"},
		"no path":                 {script{simenvoy.RequestHeaders(nil, true)}, codes.InvalidArgument, ":path", "no_path"},
		"NGINX Gateway Fabric":    {script{simenvoy.RequestHeaders(http.Header{"Content-Type": {"application/json"}}, false), body, nil}, codes.InvalidArgument, "NGINX", "no_path"},
		"a piece of 41 MiB":       {script{head, simenvoy.RequestPiece(strings.Repeat("x", 41<<20), true)}, codes.ResourceExhausted, "", "too_large"},
		"another mode":            {script{buffered}, codes.InvalidArgument, "FULL_DUPLEX_STREAMED", "wrong_mode"},
		"headers twice":           {script{head, head}, codes.InvalidArgument, "want request_body", "malformed"},
		"a body behind its end":   {script{head, body, body}, codes.InvalidArgument, "want response_headers", "malformed"},
		"more than its length":    {script{sized, short, body}, codes.InvalidArgument, "content-length", "malformed"},
		"no status":               {script{head, body, simenvoy.ResponseHeaders("fine", nil, true)}, codes.InvalidArgument, ":status", "malformed"},
		"two responses":           {script{head, body, ok, ok}, codes.InvalidArgument, "want response_body", "malformed"},
		"closed in the upload":    {script{head, nil}, codes.Canceled, "closed", ""},
		"closed in the answer":    {script{head, body, ok, nil}, codes.Canceled, "closed", ""},
		"nothing is taken":        {script{head, body, ok, large}, codes.DeadlineExceeded, "--write-idle", "write_stalled"},
		"an upload that stalls":   {script{head, short}, codes.OK, "upload_timeout", ""},
		"the data plane's answer": {script{head, simenvoy.ResponseHeaders("408", nil, true)}, codes.OK, "", ""},
		"trailers": {script{
			sized, short,
			{Request: &extproc.ProcessingRequest_RequestTrailers{RequestTrailers: new(extproc.HttpTrailers)}},
			ok, simenvoy.ResponsePiece(saying(""), false),
			{Request: &extproc.ProcessingRequest_ResponseTrailers{ResponseTrailers: new(extproc.HttpTrailers)}},
		}, codes.OK, "response_trailers", ""},
	} {
		behindDataPlane(t, name, func(f *virtualFleet, plane *dataPlane) {
			f.add("a", chatAnswer)
			ctx, cancel := context.WithCancel(context.Background())
			defer time.AfterFunc(10*time.Minute, cancel).Stop()
			stream, err := plane.Picker.Process(ctx)
			f.must(err)
			for _, m := range c.sent {
				if m == nil {
					stream.CloseSend()
				} else {
					stream.Send(m)
				}
				synctest.Wait()
			}
			time.Sleep(2 * time.Minute)
			f.atRest()
			var last string
			m, err := stream.Recv()
			for ; err == nil; m, err = stream.Recv() {
				last = m.String()
			}
			code := codes.OK
			if err != io.EOF {
				code, last = grpcstatus.Code(err), err.Error()
			}
			if code != c.code || !strings.Contains(last, c.last) {
				f.Errorf("ended with %v, %.300q: want %v, %q", code, last, c.code, c.last)
			}
			f.wantRefusedStream(c.reason)
		})
	}
}

// wantRefusedStream checks that status, the log and the metric show one refused stream, or none for "".
func (f *virtualFleet) wantRefusedStream(reason string) {
	f.Helper()
	admin := AdminConfig{Proxy: f.proxy}
	listed, logged := admin.nodeStatus().PickerRefusals, strings.Contains(f.log.String(), "picker rejected a stream")
	if reason == "" {
		if len(listed) > 0 || logged {
			f.Errorf("status lists %v, and the log has %s: want no refusal", listed, f.log)
		}
		return
	}
	if len(listed) != 1 || listed[0].Reason != reason || listed[0].Streams != 1 || listed[0].From == "" || listed[0].Message == "" {
		f.Errorf("status lists %v: want one stream with the reason %s", listed, reason)
	}
	if !logged || !strings.Contains(f.log.String(), "reason="+reason) {
		f.Errorf("the log lacks the reason %s: %s", reason, f.log)
	}
	if counted := testutil.ToFloat64(f.proxy.pickerRefusals.streams.WithLabelValues(reason)); counted != 1 {
		f.Errorf("the metric counts %v streams, want 1", counted)
	}
	time.Sleep(pickerRefusalTime)
	if listed := admin.nodeStatus().PickerRefusals; len(listed) > 0 {
		f.Errorf("status still lists %v", listed)
	}
}

func TestPickerOnLoopbackRefusesForeignPages(t *testing.T) {
	g := newRig(t, 1)
	server, err := picker.New(picker.Config{Pick: g.proxy.Pick, WriteIdle: func() time.Duration { return time.Minute }})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(l)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for origin, want := range map[string]int{"https://evil.example": 403, "http://localhost:3000": 200} {
		stream, err := extproc.NewExternalProcessorClient(conn).Process(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		stream.Send(simenvoy.RequestHeaders(http.Header{":method": {"GET"}, ":path": {"/v1/models"}, "Origin": {origin}}, true))
		if m, err := stream.Recv(); int(m.GetImmediateResponse().GetStatus().GetCode()) != want {
			t.Errorf("%s: %v, %v: want status %d", origin, m, err, want)
		}
	}
}

func TestExposedPickerNamesNoBackendWithAKey(t *testing.T) {
	behindDataPlane(t, "a key that comes later", func(f *virtualFleet, _ *dataPlane) {
		f.start("keyed", status(418))
		f.register(backend.Config{ID: "keyed", APIKey: "secret"})
		f.want(f.ask(chatPath, chat("hi")), 503, "--picker-open")
		f.add("a", chatAnswer)
		for i := range 8 {
			f.want(f.ask(chatPath, chat(long(i, 4000))), 200, "")
		}
	}, with(func(c *rigConfig) { c.PickerExposed = true }))
}
