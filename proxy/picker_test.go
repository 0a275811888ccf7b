package proxy

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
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
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/picker"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/quota"
)

func TestPickerChoosesAddresses(t *testing.T) {
	longtest.SkipIfShort(t)
	behindDataPlane(t, "within the subset", func(f *rig, plane *dataPlane) {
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
	behindDataPlane(t, "never the client's", func(f *rig, _ *dataPlane) {
		f.add("a", repeatsRequest)
		f.start("private", status(418))
		f.want(f.ask(chatPath, chat("hi"), simenvoy.DestinationHeader, "private:80", "X-Forwarded-For", "192.0.2.9"), 200, "X-Forwarded-For:[192.0.2.9]")
		f.want(f.request("GET", "http://gateway/v1/realtime?model=m", ""), 501, "--listen")
	})
	behindDataPlane(t, "none that needs TLS", func(f *rig, _ *dataPlane) {
		f.scheme = "https"
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, chat("hi")), 503, "https")
	})
	behindDataPlane(t, "the fallback that serves has the load and the prompt", func(f *rig, _ *dataPlane) {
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

func TestPickerStreamsLeaveNoLoadWhenTheyEnd(t *testing.T) {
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
		last   string // expected in the error, or else in the last message
		reason string // why the stream is rejected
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
		behindDataPlane(t, name, func(f *rig, plane *dataPlane) {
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

// wantRefusedStream checks that the status, the log and the metric show one rejected stream with
// this reason, or none if reason is empty.
func (f *rig) wantRefusedStream(reason string) {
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

func TestPickerOnLoopbackRejectsCrossSitePages(t *testing.T) {
	g := newRig(t, 1, onLoopback)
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

func TestExposedPickerNeverPicksABackendWithAnAPIKey(t *testing.T) {
	behindDataPlane(t, "a key that comes later", func(f *rig, _ *dataPlane) {
		f.start("keyed", status(418))
		f.register(backend.Config{ID: "keyed", APIKey: "secret"})
		f.want(f.ask(chatPath, chat("hi")), 503, "--picker-open")
		f.add("a", chatAnswer)
		for i := range 8 {
			f.want(f.ask(chatPath, chat(long(i, 4000))), 200, "")
		}
	}, with(func(c *rigConfig) { c.PickerExposed = true }))
}

// An engine that rejects requests at once always looks idle, so it could attract all of them.
func TestRejectingEngineAttractsFewRequestsViaHTTPAndPicker(t *testing.T) {
	longtest.SkipIfShort(t)
	checkRefusingEngineDrawsFew(t, map[string]streamAPI{"chat": streamAPIs["chat"]})
}

func TestStudyEngineThatRefusesDrawsFewRequestsViaHTTPAndPicker(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	checkRefusingEngineDrawsFew(t, streamAPIs)
}

func checkRefusingEngineDrawsFew(t *testing.T, apis map[string]streamAPI) {
	const requests, full, tooLong = 100, "The request queue is full.", "Input length exceeds the maximum allowed length"
	for name, api := range apis {
		for kind, refusal := range map[string]http.HandlerFunc{
			"full, in the stream":     api.sends(api.opening+fmt.Sprintf(api.failure, 503, "SERVICE_UNAVAILABLE", full), nil),
			"too long, in the stream": api.sends(api.opening+fmt.Sprintf(api.failure, 400, "BAD_REQUEST", tooLong), nil),
			"full, unstreamed":        answers(503, "application/json", `{"error":"`+full+`"}`),
			"too long, unstreamed":    answers(400, "application/json", `{"error":"`+tooLong+`"}`),
		} {
			viaHTTPAndPicker(t, name+"/"+kind, func(f *rig) {
				refusing := f.addListing("refusing", `{"id":"m","max_model_len":100}`, refusal)
				for _, id := range []string{"a", "b", "c"} {
					f.addListing(id, `{"id":"m","max_model_len":9000}`, delayed(time.Second, api.sends(api.whole(), nil)))
				}
				f.flood(requests, 20*time.Millisecond, "", func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 2000))) })
				if got := refusing.served.Load(); got == 0 || got > requests/5 || f.breakerOpened() {
					f.Errorf("it got %d of %d requests, and its breaker opened: %t", got, requests, f.breakerOpened())
				}
			})
		}
	}
}

func TestTimeoutsEndAWaitAndOpenTheBreakerViaHTTPAndPicker(t *testing.T) {
	longtest.SkipIfShort(t)
	limits := func(c *rigConfig, _ *router.Config, p *backend.PoolConfig) {
		c.FirstOutputTimeout, p.HeaderTimeout = 7*time.Second, 5*time.Second
	}
	for name, api := range streamAPIs {
		for word, stalls := range map[string]http.HandlerFunc{
			"did not respond in time": staysSilent,
			"--first-output-timeout":  api.sends(api.opening+"\n", staysSilent),
		} {
			if name == "ollama" && strings.HasPrefix(word, "--") {
				// Any byte of Ollama's stream counts as output, so send only the headers.
				stalls = func(w http.ResponseWriter, r *http.Request) {
					answers(200, api.contentType, "")(w, r)
					w.(http.Flusher).Flush()
					<-r.Context().Done()
				}
			}
			viaHTTPAndPicker(t, name+"/"+word, func(f *rig) {
				e := f.add("a", api.sends(api.opening+api.token, delayed(time.Minute, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) })))
				f.want(f.ask(api.path, api.body("a pause behind the first output")), 200, api.ending)
				e.answer(stalls)
				if r := f.ask(api.path, api.body("hi")); !strings.Contains(r.text, word) || r.took > 8*time.Second {
					f.Errorf("%v: want %q within 8 s", r, word)
				}
				f.add("b", delayed(3*time.Second, api.sends(api.whole(), nil)))
				f.flood(30, time.Second, "", func(i int) <-chan reply { return f.begin(api.path, api.body(long(i, 2000))) })
				if !f.breakerOpened() {
					f.Error("the breaker stayed closed")
				}
			}, limits)
		}
	}
}

func TestPickerCreditsTheEndpointThatActuallyServed(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		behindDataPlane(t, name, func(f *rig, plane *dataPlane) {
			slow := api.sends(api.opening+api.token, delayed(time.Minute, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) }))
			f.add("picked", slow)
			f.add("other", slow)
			plane.Subset = f.pool.Get("picked").PlainAddress()
			plane.SendTo = func([]string) []string { return []string{f.pool.Get("other").PlainAddress()} }
			moved := f.begin(api.path, api.body(long(1, 4000)))
			time.Sleep(time.Second)
			if picked, other := f.ledger.Load(f.facts("picked").Number), f.ledger.Load(f.facts("other").Number); picked.Active != 0 || other.Active != 1 {
				f.Errorf("the picked backend has the load %+v, and the one that serves %+v", picked, other)
			}
			f.want(<-moved, 200, api.ending)
			plane.Subset, plane.SendTo = nil, nil
			if r := f.ask(api.path, api.body(long(1, 4000))); r.backend != "other" || r.header.Get("X-Kvca-Matched-Blocks") == "0" {
				f.Errorf("the same prompt again: %v", r)
			}
		})
	}
}

func TestBackendThatTheDataPlaneSkipsIsPickedRarely(t *testing.T) {
	longtest.SkipIfShort(t)
	behindDataPlane(t, "it lacks the pod", func(f *rig, plane *dataPlane) {
		api := streamAPIs["chat"]
		for _, id := range []string{"new", "a", "b", "c"} {
			f.add(id, api.sends(api.token, delayed(time.Second, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, api.ending) })))
		}
		var skips atomic.Int64
		plane.SendTo = func(picked []string) []string {
			if picked[0] != f.pool.Get("new").PlainAddress() {
				return picked
			}
			skips.Add(1)
			return []string{f.pool.Get("a").PlainAddress()}
		}
		failed := f.flood(100, 20*time.Millisecond, "", func(i int) <-chan reply { return f.begin(chatPath, api.body(long(i, 2000))) })
		if failed > 0 || skips.Load() > 20 || !strings.Contains(f.log.String(), "backend=new reason=skipped") {
			f.Errorf("%d failed, and %d of 100 were picked for it: %s", failed, skips.Load(), f.log)
		}
	})
}

func TestSkippedBackendGetsTheFollowUpOfWhatItHasServed(t *testing.T) {
	behindDataPlane(t, "it has found the pod", func(f *rig, plane *dataPlane) {
		f.add("new", chatAnswer)
		f.add("old", chatAnswer)
		redirect := func(from, to string, prompt int) {
			plane.Subset = f.pool.Get(from).PlainAddress()
			plane.SendTo = func([]string) []string { return []string{f.pool.Get(to).PlainAddress()} }
			f.want(f.ask(chatPath, chat(long(prompt, 40000))), 200)
		}
		for i := range 3 {
			redirect("new", "old", i)
		}
		if len(f.pool.Get("new").Status().Avoided) != 1 {
			f.Fatal("the skipped backend is not avoided")
		}
		redirect("old", "new", 3)
		plane.Subset, plane.SendTo = nil, nil
		if r := f.ask(chatPath, chat(long(3, 40000), "fine", "go on")); r.backend != "new" {
			f.Errorf("%v, want the backend of the first turn", r)
		}
	})
}

func TestResponseOfAnUnknownEndpointIsNotCreditedToThePickedBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	for name, answer := range map[string]http.HandlerFunc{
		"success":       chatAnswer,
		"failure":       status(500),
		"refused key":   status(401),
		"broken stream": api.sends(api.token, nil),
		"full queue":    api.sends(fmt.Sprintf(api.failure, 503, "SERVICE_UNAVAILABLE", "The request queue is full."), nil),
	} {
		behindDataPlane(t, name, func(f *rig, plane *dataPlane) {
			f.add("a", chatAnswer)
			f.add("b", chatAnswer)
			stranger := f.start("stranger", answer)
			plane.SendTo = func([]string) []string { return []string{stranger.listener.Addr().String()} }
			for i := range 30 {
				f.ask(chatPath, api.body(long(i, 2000)))
			}
			served := f.pool.Get("a").HasServed() || f.pool.Get("b").HasServed()
			log := f.log.String()
			blamed := f.breakerOpened() || strings.Contains(log, "reason=queue_full") || strings.Contains(log, "reason=key_refused")
			if blocks := f.blocks.Stats().Locations; stranger.served.Load() != 30 || blocks > 0 || served || blamed {
				f.Errorf("%d locations, a success: %t; %s", blocks, served, log)
			}
		})
	}
}

// The fake engines send the error responses that Envoy itself would generate.
func TestDataPlaneErrorsCountOnlyAgainstUnreachableEngines(t *testing.T) {
	longtest.SkipIfShort(t)
	const lost = "upstream connect error or disconnect/reset before headers. reset reason: "
	behindOwnEnvoy := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Envoy-Upstream-Service-Time", "1")
		answers(504, "text/plain", "upstream request timeout")(w, r)
	}
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		failure string // the kind of failure that opens the breaker; "" for none
	}{
		"request limit":      {answers(503, "text/plain", lost+"overflow"), ""},
		"route timeout":      {answers(504, "text/plain", "upstream request timeout"), ""},
		"rate limit":         {answers(429, "text/plain", "local_rate_limited"), ""},
		"access rule":        {answers(403, "text/plain", "RBAC: access denied"), ""},
		"refused connection": {answers(503, "text/plain", lost+"remote connection failure"), "connect"},
		"broken connection":  {answers(503, "text/plain", lost+"connection termination"), "broken"},
		"the engine's text":  {answers(503, "text/plain", "no GPU"), "status"},
		"the engine's JSON":  {answers(504, "application/json", `{"error":"upstream request timeout"}`), "status"},
		"the engine's Envoy": {behindOwnEnvoy, "status"},
	} {
		behindDataPlane(t, name, func(f *rig, _ *dataPlane) {
			f.add("a", c.answer)
			f.add("b", c.answer)
			for i := range 20 {
				f.ask(chatPath, chat(long(i, 2000)))
			}
			if f.breakerOpened() != (c.failure != "") || c.failure == "" && f.pool.MayHaveAvoided() || !strings.Contains(f.log.String(), "="+c.failure) {
				f.Errorf("want the failure %q; backends avoided: %t; %s", c.failure, f.pool.MayHaveAvoided(), f.log)
			}
		})
	}
}

const routePrefix = "/team-a/llama"

func TestPickerServesRoutesThatRemoveAPrefix(t *testing.T) {
	behindDataPlane(t, "every endpoint", func(f *rig, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.add("a", repeatsRequest)
		for path, e := range f.proxy.config().Endpoints {
			if e.Local == setup.NotLocal && e.Methods[0] == http.MethodPost {
				r := f.ask(routePrefix+path+"?q=1", `{"model":"m","messages":[],"prompt":"hi","input":"hi","inputs":"hi","token_ids":[1]}`)
				if !r.has(200, `"`+path+"?q=1 ") {
					f.Errorf("%s: %v", path, r)
				}
			}
		}
		f.want(f.request("GET", "http://gateway"+routePrefix+"/v1/responses/resp_1/input_items", ""), 200, "/v1/responses/resp_1/input_items ")
		f.want(f.request("GET", "http://gateway"+routePrefix+"/v1/models/m", ""), 200, `"m"`)
		f.want(f.ask(routePrefix+"/flush_cache", ""), 403, "operator_only")
		for _, path := range []string{"/nothing", "/", "/../x/v1/chat/completions", "/x%2Fv1/chat/completions"} {
			f.want(f.ask(routePrefix+path, chat("hi")), 404, "unknown_path")
		}
	})
	behindDataPlane(t, "--path-prefix is removed by the picker", func(f *rig, _ *dataPlane) {
		f.add("a", repeatsRequest)
		if r := f.ask("/llm"+chatPath, chat("hi")); !r.has(200, `"`+chatPath+" ") {
			f.Error(r)
		}
	}, with(func(c *rigConfig) { c.PathPrefixes = []string{"/llm"} }))
}

func TestMissingPathIsLearnedOnlyFromAPrefixThatIsServed(t *testing.T) {
	behindDataPlane(t, "chat", func(f *rig, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.add("a", http.NotFound).route(chatPath, delayed(time.Second, chatAnswer))
		f.add("lacking", http.NotFound)
		f.want(f.ask("/v1"+chatPath, chat("a prefix that no route removes")), 404)
		if lacking := f.pool.BackendsWithoutPath(chatPath); len(lacking) > 0 {
			f.Errorf("a client's mistake is held against %s", lacking[0].ID)
		}
		f.flood(40, 100*time.Millisecond, "", func(i int) <-chan reply { return f.begin(routePrefix+chatPath, chat(long(i, 2000))) })
		if lacking := f.pool.BackendsWithoutPath(chatPath); len(lacking) != 1 || lacking[0].ID != "lacking" {
			f.Errorf("%d backends count as lacking the path, want the one that does", len(lacking))
		}
	})
}

func TestPickerAnswersHealthChecksWithoutAKey(t *testing.T) {
	behindDataPlane(t, "with tenants", func(f *rig, plane *dataPlane) {
		plane.RoutePrefix = routePrefix
		f.openOperatorPorts()
		f.want(f.request("GET", "http://gateway/readiness", ""), 503, "no worker")
		f.add("a", status(418))
		for _, prefix := range []string{"", routePrefix} {
			for _, path := range []string{"/health", "/healthz", "/readyz", "/liveness", "/readiness"} {
				f.want(f.request("GET", "http://gateway"+prefix+path, ""), 200)
			}
			f.want(f.request("GET", "http://gateway"+prefix+"/health_generate", "", "Authorization", "salted-key"), 418)
		}
	}, withTenants, with(func(c *rigConfig) { c.Paths = []string{"/health_generate"} }))
}

// repeatsRequest answers with the request's target, header and body.
func repeatsRequest(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	io.WriteString(w, saying(fmt.Sprintf("%s %v %.2000s %x", r.RequestURI, r.Header, body, sha256.Sum256(body))))
}

var withTenants = with(func(c *rigConfig) {
	quotas := newPurse()
	quotas.most["single"] = 1
	c.Limiter = tenant.NewLimiter(quotas, nil)
	c.Tenants = people{
		"salted-key": {Name: "salted", CacheSalt: "pepper"},
		"single":     {Name: "single", Limits: quota.Limit{Concurrent: 1}},
		"stranger":   {Name: "stranger", Models: []string{"else"}},
	}
})

var doorScenarios = []struct {
	name    string
	options []rigOption
	run     func(f *rig)
}{
	{"follow-ups stay", nil, func(f *rig) {
		for _, id := range []string{"a", "b", "c"} {
			f.add(id, chatAnswer)
		}
		for i := range 10 {
			first, next := f.ask(chatPath, chat(long(i, 4000))), f.ask(chatPath, chat(long(i, 4000), "yes", "go on"))
			if next.status != 200 || next.backend != first.backend || next.header.Get("X-Kvca-Matched-Blocks") == "0" {
				f.Errorf("after %v came %v", first, next)
			}
		}
	}},
	{"the gateway's own answers", nil, func(f *rig) {
		f.add("a", chatAnswer)
		f.want(f.request("GET", "http://gateway/v1/models", ""), 200, `"m"`)
		f.want(f.ask("/nowhere", "{}"), 404, "unknown_path")
		f.want(f.ask("/flush_cache", ""), 403, "operator_only")
		f.want(f.ask(chatPath, `{"model":"x"}`), 404, "model_not_found")
		f.want(f.ask("/v1/messages", `{"model":`), 400, `"type":"error"`)
	}},
	{"keys", []rigOption{withTenants}, func(f *rig) {
		f.add("a", repeatsRequest)
		f.want(f.ask(chatPath, chat("hi")), 401, "invalid_api_key")
		f.want(f.ask(chatPath, chat("hi"), "Authorization", "stranger"), 403, "model_not_allowed")
		if r := f.ask(chatPath, chat("hi"), "Authorization", "salted-key"); !r.has(200, "cache_salt") || r.has(200, "salted-key") {
			f.Errorf("the engine is to get the salt and no key: %v", r)
		}
	}},
	{"limits", []rigOption{withTenants}, func(f *rig) {
		f.add("a", delayed(time.Second, chatAnswer))
		first := f.begin(chatPath, chat("one"), "Authorization", "single")
		f.want(f.ask(chatPath, chat("two"), "Authorization", "single"), 429)
		f.want(<-first, 200)
		synctest.Wait()
		f.want(f.ask(chatPath, chat("three"), "Authorization", "single"), 200)
	}},
	{"queue", []rigOption{withQueue(1)}, func(f *rig) {
		f.add("a", delayed(time.Minute, chatAnswer))
		first := f.begin(chatPath, chat("one"))
		if r := f.ask(chatPath, chat("two")); r.status != 200 || r.took < 2*time.Minute {
			f.Errorf("the second request has not waited for the first: %v", r)
		}
		f.want(<-first, 200)
	}},
	{"the time per token goes by the engine's count", nil, func(f *rig) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 5 {
				io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":"a b"}}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(100 * time.Millisecond)
			}
			io.WriteString(w, `data: {"choices":[{"index":0,"finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":11}}`+"\n\ndata: [DONE]\n\n")
		})
		f.want(f.ask(chatPath, chatWith(`"stream":true,`)), 200)
		synctest.Wait()
		if got := f.proxy.env.Accounts.SamplePaces(); len(got) != 1 || got[0].TimePerToken.Round(5*time.Millisecond) != 50*time.Millisecond {
			f.Errorf("ten later tokens in half a second: got %+v", got)
		}
	}},
	{"a running stream has as many tokens in an event as earlier ones", nil, func(f *rig) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 50 {
				io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":" the way"}}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(100 * time.Millisecond)
			}
			io.WriteString(w, `data: {"choices":[{"index":0,"finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":100}}`+"\n\ndata: [DONE]\n\n")
		})
		f.want(f.ask(chatPath, chatWith(`"stream":true,`)), 200)
		synctest.Wait()
		running := f.begin(chatPath, chatWith(`"stream":true,`))
		time.Sleep(3 * time.Second)
		if got := f.proxy.env.Accounts.SamplePaces(); len(got) != 1 || got[0].TimePerToken.Round(5*time.Millisecond) != 50*time.Millisecond {
			f.Errorf("two tokens in 100 ms: got %+v", got)
		}
		f.want(<-running, 200)
	}},
	{"flex requests are counted apart", []rigOption{withQueue(1)}, func(f *rig) {
		f.add("a", delayed(10*time.Second, chatAnswer))
		for range 3 {
			answer := f.begin(chatPath, chatWith(`"service_tier":"flex",`))
			defer func() { f.want(<-answer, 200) }()
		}
		time.Sleep(15 * time.Second)
		if got := f.proxy.env.Accounts.Overview(nil).Total.Flex; got.Answered != 1 || got.Running != 1 || got.Waiting != 1 {
			f.Errorf("got %+v, want one of each", got)
		}
	}},
	{"body guards", []rigOption{with(func(c *rigConfig) {
		c.MaxBodyBytes, c.Steering = 1024, bodyfilter.Steering{Mode: bodyfilter.SteeringStrip, Fields: []string{"stripped"}}
	})}, func(f *rig) {
		f.add("a", repeatsRequest)
		f.want(f.ask(chatPath, chat(long(1, 2000))), 413, "body_too_large")
		f.want(f.ask(chatPath, `{"model":"m","lora_path":"a"}`), 403, "field_not_allowed")
		if r := f.ask(chatPath, `{"model":"m","stripped":1}`, "X-Vllm-Priority", "stripped"); r.status != 200 || r.has(200, "stripped") {
			f.Errorf("the engine got what steers it: %v", r)
		}
	}},
	{"a backend's key and base path", nil, func(f *rig) {
		f.start("a", repeatsRequest)
		f.must(f.pool.Add(backend.Config{ID: "a", URL: "http://a/base", APIKey: "secret", Models: []string{"m"}}))
		synctest.Wait()
		f.want(f.ask(chatPath+"?q=1", chat("hi"), "Authorization", "own"), 200, "/base"+chatPath+"?q=1 ", "Authorization:[Bearer secret]")
	}},
	{"a body of 32 MB", nil, func(f *rig) {
		f.add("a", repeatsRequest)
		body := chat(strings.Repeat("0123456789", 3_200_000))
		f.want(f.ask(chatPath, body), 200, fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	}},
	{"streams arrive whole, or say that they did not", nil, func(f *rig) {
		e := f.add("a", nil)
		for name, api := range streamAPIs {
			e.answer(api.sends(api.whole(), nil))
			if r := f.ask(api.path, api.body("hi")); r.text != api.whole() || r.err != nil {
				f.Errorf("%s: %v", name, r)
			}
			e.answer(api.sends(api.opening+api.token, nil))
			f.want(f.ask(api.path, api.body("hi")), 200, api.token, "before it was complete")
		}
	}},
	{"a long stream", nil, func(f *rig) {
		api := streamAPIs["chat"]
		f.add("a", api.sends(api.token, func(w http.ResponseWriter, _ *http.Request) {
			for range 10 {
				time.Sleep(3 * time.Minute)
				io.WriteString(w, api.token)
				w.(http.Flusher).Flush()
			}
			io.WriteString(w, api.ending)
		}))
		f.want(f.ask(api.path, api.body("hi")), 200, strings.Repeat(api.token, 11)+api.ending)
	}},
	{"a stream that stops, and an engine that freezes", nil, func(f *rig) {
		api := streamAPIs["chat"]
		e := f.add("a", api.sends(api.token, staysSilent))
		f.want(f.ask(api.path, api.body("hi")), 200, "--stream-idle")
		e.frozen.Store(true)
		f.want(f.ask(chatPath, chat("hi")), 504, "--lost-after")
	}},
	{"clients that leave", []rigOption{withQueue(1)}, func(f *rig) {
		api := streamAPIs["chat"]
		e := f.add("a", nil)
		f.http.Timeout = time.Second
		for i := range 12 {
			e.answer([]http.HandlerFunc{staysSilent, api.sends(api.token, staysSilent)}[i%2])
			served, queued := f.begin(api.path, api.body(long(i, 2000))), f.begin(api.path, api.body("next"))
			if held := f.ledger.Held(); held != 1 || (<-served).err == nil || (<-queued).err == nil {
				f.Errorf("%d reservations: want one, and two clients that give up", held)
			}
			f.atRest()
		}
		if f.breakerOpened() {
			f.Error("the engine was blamed")
		}
	}},
	{"a broken engine is left", nil, func(f *rig) {
		f.add("broken", answers(500, "application/json", `{"error":"CUDA error"}`))
		f.add("good", delayed(time.Second, repeatsRequest))
		failed := f.flood(100, 20*time.Millisecond, chatPath, func(i int) <-chan reply { return f.begin(chatPath, chat(long(i, 2000))) })
		if (failed > 0) != f.isPicker() || failed > 15 {
			f.Errorf("%d of 100 requests failed: want only the few that open the breaker, and only where none can move", failed)
		}
	}},
	{"an engine's errors pass", nil, func(f *rig) {
		e := f.add("a", answers(400, "application/json", `{"error":"no such sampler"}`))
		f.want(f.ask(chatPath, chat("hi")), 400, "no such sampler")
		e.answer(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(422) })
		f.want(f.ask(chatPath, chat("hi")), 422)
	}},
	{"the end of a drain", nil, func(f *rig) {
		api := streamAPIs["chat"]
		e := f.add("a", staysSilent)
		waiting := f.begin(chatPath, chat("hi"))
		e.answer(api.sends(api.token, staysSilent))
		streaming := f.begin(api.path, api.body("hi"))
		time.Sleep(time.Second)
		f.cut(intake.ErrShuttingDown)
		f.want(<-waiting, 503, "shutting_down")
		f.want(<-streaming, 200, "shutting_down")
	}},
}

func TestHTTPAndPickerBehaveTheSame(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, s := range doorScenarios {
		inVirtualFleet(t, "http/"+s.name, s.run, s.options...)
		behindDataPlane(t, "picker/"+s.name, func(f *rig, _ *dataPlane) { s.run(f) }, s.options...)
	}
}
