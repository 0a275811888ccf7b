package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/intake"
	"kvca/proxy/status/observe"
)

// abortedAnswer is a response that vLLM 0.32 aborts. begun is the part before the abort, which the
// client may already have received.
type abortedAnswer struct {
	path, request, contentType string
	begun, end                 string
}

func chatEnd(reason string) string {
	return `data: {"choices":[{"index":0,"delta":{"content":"y"},"finish_reason":"` + reason + `"}]}` + "\n\ndata: [DONE]\n\n"
}

func messageEnd(reason string, tokens int) string {
	return fmt.Sprintf("event: message_delta\n"+`data: {"type":"message_delta","delta":{"stop_reason":%s},"usage":{"input_tokens":13,"output_tokens":%d}}`+"\n\n", reason, tokens) +
		streamAPIs["messages"].ending
}

const plainJSON = "application/json"

var (
	// abortedStreams are aborted after they have produced output.
	abortedStreams = map[string]abortedAnswer{
		"chat":     {chatPath, streamAPIs["chat"].body("hi"), eventStream, roleChunk + chunk, chatEnd("abort")},
		"messages": {"/v1/messages", streamAPIs["messages"].body("hi"), eventStream, streamAPIs["messages"].opening + streamAPIs["messages"].token, messageEnd("null", 21)},
	}
	// abortedUnsent are aborted before the client must have seen any output.
	abortedUnsent = map[string]abortedAnswer{
		"waiting chat":       {chatPath, streamAPIs["chat"].body("hi"), eventStream, roleChunk, "data: [DONE]\n\n"},
		"waiting completion": {"/v1/completions", `{"model":"m","prompt":"hi","stream":true}`, eventStream, "", "data: [DONE]\n\n"},
		"waiting message":    {"/v1/messages", streamAPIs["messages"].body("hi"), eventStream, streamAPIs["messages"].opening, messageEnd(`"end_turn"`, 0)},
		"waiting response":   {"/v1/responses", streamAPIs["responses"].body("hi"), eventStream, opening("resp_1"), strings.Replace(completed, `"output_tokens":2`, `"output_tokens":0`, 1)},
		"waiting token ids":  {"/inference/v1/generate", `{"token_ids":[1],"stream":true}`, eventStream, "", `data: {"choices":[{"finish_reason":"abort","token_ids":[]}]}` + "\n\ndata: [DONE]\n\n"},
		"whole chat":         {chatPath, chat("hi"), plainJSON, `{"choices":[{"message":{"content":"` + long(1, 100_000) + `"},"finish_rea`, `son":"abort"}],"usage":{}}`},
		"whole message":      {"/v1/messages", chat("hi"), plainJSON, `{"type":"message","content":[{"type":"text","text":"Half"}],`, `"usage":{"output_tokens":1}}`},
		"whole response":     {"/v1/responses", `{"model":"m","input":"hi"}`, plainJSON, `{"status":"completed",`, `"usage":{"output_tokens":0}}`},
		"cancelled response": {"/v1/responses", `{"model":"m","input":"hi"}`, plainJSON, `{"status":"cancelled",`, `"usage":{"output_tokens":7}}`},
	}
)

// serve sends the beginning, calls atAbort a second later, and sends the end in pieces of a few
// bytes.
func (a abortedAnswer) serve(atAbort func()) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		answers(200, a.contentType, a.begun)(w, r)
		time.Sleep(time.Second)
		atAbort()
		for rest := a.end; rest != ""; time.Sleep(time.Millisecond) {
			n := min(len(rest), 7)
			io.WriteString(w, rest[:n])
			w.(http.Flusher).Flush()
			rest = rest[n:]
		}
	}
}

// addStopping adds an engine that aborts its response, and fails its health check 300 ms later.
func (f *rig) addStopping(a abortedAnswer) *virtualEngine {
	var e *virtualEngine
	e = f.add("a", a.serve(func() {
		time.AfterFunc(300*time.Millisecond, func() { e.route("/health", status(503)) })
	}))
	return e
}

// lastRecord keeps the record of the latest request.
type lastRecord struct{ atomic.Pointer[observe.Record] }

func (l *lastRecord) Ended(r *observe.Record) { l.Store(r) }

func (l *lastRecord) option() rigOption {
	return with(func(c *rigConfig) { c.Observers = []observe.Observer{l} })
}

// wantMetrics fails the test unless the metrics have these lines.
func (f *rig) wantMetrics(lines ...string) {
	f.Helper()
	page := httptest.NewRecorder()
	promhttp.HandlerFor(f.registry, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for _, line := range lines {
		if !strings.Contains(page.Body.String(), line+"\n") {
			f.Errorf("the metrics lack %s", line)
		}
	}
}

// wantCounts calls wantMetrics, and also checks the error count of the backend "a".
func (f *rig) wantCounts(errors int64, lines ...string) {
	f.Helper()
	f.wantMetrics(lines...)
	if minute, _ := f.proxy.backendStats.LastMinute(); new(minute["a"]).Figures().Errors != errors {
		f.Errorf("%+v, want %d errors", new(minute["a"]).Figures(), errors)
	}
}

func TestStreamThatAStoppingEngineAbortsEndsWithAnError(t *testing.T) {
	for name, a := range abortedStreams {
		var last lastRecord
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.addStopping(a)
			r := f.ask(a.path, a.request)
			event, _ := strings.CutPrefix(r.text, a.begun)
			if !r.has(200, a.begun, "stream_broken", "shutting down") || strings.Count(event, "data:") != 1 {
				f.Errorf("%v, want only the gateway's error behind the output", r)
			}
			if record := last.Load(); record.End != observe.EndBroken || record.Code != "stream_broken" {
				f.Errorf("recorded %+v", record)
			}
			f.wantCounts(1, "kvca_broken_responses_total 1", `kvca_attempts_total{end="broken"} 1`, `kvca_attempts_total{end="whole"} 0`)
		}, last.option())
	}
}

func TestUnsentResponseThatAStoppingEngineAbortsIsRetriedElsewhere(t *testing.T) {
	for name, a := range abortedUnsent {
		inVirtualFleet(t, name, func(f *rig) {
			f.addStopping(a)
			done := f.begin(a.path, a.request)
			f.add("b", chatAnswer)
			if r := <-done; !r.has(200, "fine") || r.backend != "b" || r.err != nil {
				f.Error(r)
			}
			f.wantCounts(1, `kvca_attempts_total{end="broken"} 1`)
		})
		viaHTTPAndPicker(t, name+", no other engine", func(f *rig) {
			f.addStopping(a)
			r := f.ask(a.path, a.request)
			if strings.HasSuffix(r.text, a.end) || r.err == nil && !strings.Contains(r.text, "shutting down") {
				f.Errorf("%v, want an error", r)
			}
		})
	}
}

func TestShortRankingResponseThatBreaksIsRetriedElsewhere(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
			answersJSON(`{"id":`)(w, r)
			panic(http.ErrAbortHandler)
		}))
		done := f.begin("/v1/rerank", `{"model":"m"}`)
		f.add("b", chatAnswer)
		f.want(<-done, 200, "fine")
	})
}

func TestResponseTooLongToBufferIsDisconnectedAtAnAbort(t *testing.T) {
	longtest.SkipIfShort(t)
	a := abortedUnsent["whole chat"]
	a.begun = strings.Replace(a.begun, `"content":"`, `"content":"`+strings.Repeat("a", 2<<20), 1)
	inVirtualFleet(t, "", func(f *rig) {
		f.addStopping(a)
		if r := f.ask(a.path, a.request); r.err == nil || len(r.text) < 2<<20 || strings.Contains(r.text, "abort") {
			f.Errorf("%d bytes, error %v", len(r.text), r.err)
		}
	})
}

func TestAbortSentDirectlyToTheEnginePassesUnchanged(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, all := range []map[string]abortedAnswer{abortedStreams, abortedUnsent} {
		for name, a := range all {
			var last lastRecord
			viaHTTPAndPicker(t, name, func(f *rig) {
				f.add("a", a.serve(func() {}))
				done := f.begin(a.path, a.request)
				b := f.add("b", chatAnswer)
				if r := <-done; r.text != a.begun+a.end || r.err != nil || r.took > 4*time.Second || b.served.Load() != 0 {
					f.Error(r)
				}
				f.atRest()
				if end := last.Load().End; end != observe.EndAborted {
					f.Errorf("recorded as %q", end)
				}
				f.wantCounts(0, "kvca_broken_responses_total 0")
			}, last.option())
		}
	}
}

// With --shutdown-timeout, vLLM passes its health checks until it exits.
func TestOneTokenProbeDetectsThatVLLMIsStopping(t *testing.T) {
	a := abortedStreams["chat"]
	for name, c := range map[string]struct {
		testRequest http.HandlerFunc
		broken      bool
		limit       time.Duration
	}{
		"stopping": {answers(500, plainJSON, `{"error":{"message":"cannot schedule new futures after shutdown"}}`), true, 1200 * time.Millisecond},
		"working":  {answersJSON(`{"choices":[{"text":"a","finish_reason":"length"}]}`), false, 1200 * time.Millisecond},
		"paused":   {answers(503, plainJSON, `{"error":{"message":"`+pausedText+`"}}`), false, 4 * time.Second},
		"holding":  {staysSilent, false, 4 * time.Second},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			var testRequests atomic.Int64
			f.addListing("a", `{"id":"m","owned_by":"vllm"}`, a.serve(func() {})).route("/v1/completions", func(w http.ResponseWriter, r *http.Request) {
				testRequests.Add(1)
				delayed(10*time.Millisecond, c.testRequest)(w, r)
			})
			var clients sync.WaitGroup
			for range 30 {
				done := f.begin(a.path, a.request)
				clients.Go(func() {
					if r := <-done; strings.Contains(r.text, "stream_broken") != c.broken || r.took > c.limit {
						f.Error(r)
					}
				})
			}
			clients.Wait()
			if n := testRequests.Load(); n > 25 {
				f.Errorf("%d test requests for 30 answers, which should share them", n)
			}
		})
	}
}

// Kubernetes removes a pod from its Service at the same time as it sends SIGTERM.
func TestStopIsDetectedAfterTheEngineHasLeftThePool(t *testing.T) {
	a := abortedStreams["chat"]
	inVirtualFleet(t, "", func(f *rig) {
		f.addStopping(a)
		done := f.begin(a.path, a.request)
		f.must(f.pool.Remove("a"))
		f.want(<-done, 200, "stream_broken")
	})
}

// By the time a slow client reads up to the abort, a new engine process already serves the address.
func TestAbortBeforeAnEngineRestartCountsAsABrokenStream(t *testing.T) {
	a := abortedStreams["chat"]
	inVirtualFleet(t, "", func(f *rig) {
		startedAt := func(at time.Time) http.HandlerFunc {
			return answers(200, "text/plain", fmt.Sprintf("vllm:num_requests_running 1\nprocess_start_time_seconds %d\n", at.Unix()))
		}
		var e *virtualEngine
		e = f.start("a", a.serve(func() {
			time.Sleep(5 * time.Second)
			e.route("/metrics", startedAt(time.Now()))
			time.Sleep(5 * time.Second)
		}))
		e.route("/metrics", startedAt(time.Now().Add(-time.Hour)))
		e.route("/v1/completions", answersJSON(`{"choices":[{"finish_reason":"length"}]}`))
		f.register(backend.Config{ID: "a"})
		f.want(f.ask(a.path, a.request), 200, "stream_broken")
	})
}

func TestRejectedAbortCommandDoesNotHideAStoppingEngine(t *testing.T) {
	a := abortedStreams["chat"]
	inVirtualFleet(t, "", func(f *rig) {
		f.addStopping(a).route("/pause", status(404))
		done := f.begin(a.path, a.request)
		f.want(f.ask("/pause", ""), 404)
		f.want(<-done, 200, "stream_broken")
	}, with(withAbortPaths))
}

func TestRegularEndIsNotDelayed(t *testing.T) {
	for name, a := range map[string]abortedAnswer{
		"chat":          {chatPath, streamAPIs["chat"].body("hi"), eventStream, roleChunk, chatEnd("stop")},
		"empty message": {"/v1/messages", streamAPIs["messages"].body("hi"), eventStream, streamAPIs["messages"].opening, messageEnd(`"end_turn"`, 1)},
		"quoted abort":  {chatPath, chat("hi"), plainJSON, `{"choices":[{"message":{"content":"\"finish_reason\":\"abort\""},"logprobs":{"token":"abort"},`, `"finish_reason":"stop"}]}`},
		"whole message": {"/v1/messages", chat("hi"), plainJSON, `{"type":"message","stop_reason": `, `"end_turn"}`},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.addStopping(a)
			if r := f.ask(a.path, a.request); r.text != a.begun+a.end || r.took > 1100*time.Millisecond {
				f.Error(r)
			}
			f.wantCounts(0, `kvca_attempts_total{end="whole"} 1`)
		})
	}
}

func TestEngineErrorAfterOutputIsReplacedUnlessTheRequestCausedIt(t *testing.T) {
	for name, api := range streamAPIs {
		viaHTTPAndPicker(t, name+", internal", func(f *rig) {
			f.add("a", api.sends(api.opening+api.token+fmt.Sprintf(api.failure, 500, "internal_error", "The core has failed."), nil))
			r := f.ask(api.path, api.body("hi"))
			if !r.has(200, api.token, "stream_broken", "The core has failed.") || strings.Count(r.text, "core") != 1 || strings.Contains(r.text, "[DONE]") {
				f.Error(r)
			}
			f.wantCounts(1, "kvca_broken_responses_total 1", "kvca_engine_error_events_total 1")
		})
		var last lastRecord
		viaHTTPAndPicker(t, name+", the request's", func(f *rig) {
			stream := api.opening + api.token + fmt.Sprintf(api.failure, 400, "invalid_request_error", "Unsupported grammar")
			f.add("a", api.sends(stream, nil))
			if r := f.ask(api.path, api.body("hi")); r.text != stream || r.err != nil || last.Load().End != observe.EndRefused {
				f.Errorf("%v, recorded as %q", r, last.Load().End)
			}
			f.wantCounts(0, "kvca_broken_responses_total 0")
		}, last.option())
	}
}

// A dying engine core fails all its requests at once, which exceeds the retry budget.
func TestAllRequestsLeaveAnEngineWhoseCoreHasDied(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "", func(f *rig) {
		a := f.add("a", delayed(time.Second, status(500)))
		pending := f.beginMany(150, "m")
		f.add("b", chatAnswer)
		time.AfterFunc(time.Second, func() { a.route("/health", status(503)) })
		for _, done := range pending {
			f.want(<-done, 200, "fine")
		}
	})
}

// When its --shutdown-timeout is over, vLLM closes its port and leaves the connections open.
func TestRequestLeavesAVLLMThatHasClosedItsPort(t *testing.T) {
	for owner, want := range map[string]string{"vllm": "b", "vllm-frontend-rs": "a"} {
		inVirtualFleet(t, owner, func(f *rig) {
			a := f.addListing("a", `{"id":"m","owned_by":"`+owner+`"}`, delayed(2*time.Minute, chatAnswer))
			done := f.begin(chatPath, chat("hi"))
			f.add("b", chatAnswer)
			a.listener.Close()
			a.frozen.Store(true) // health checks still have an open connection
			if r := <-done; r.backend != want || r.status != 200 {
				f.Errorf("%v, want the answer of %s", r, want)
			}
		})
	}
}

func TestStreamThatStopsAtAnyByteGetsAnError(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *rig) {
			e, whole := f.add("a", nil), api.whole()
			for n := range len(whole) + 1 {
				e.answer(answers(200, api.contentType, whole[:n]))
				r := f.ask(api.path, api.body("hi"))
				failed := r.status == 502 || r.err != nil && r.has(200, "stream_broken")
				if failed != (n < len(strings.TrimSpace(whole))) {
					f.Fatalf("the engine sent %q: %v", whole[:n], r)
				}
			}
		})
	}
}

func TestStreamsWithoutTheUsualLastEvent(t *testing.T) {
	const open0, open1 = `{"choices":[{"index":0,"finish_reason":null}]}`, `{"choices":[{"index":1,"finish_reason":""}]}`
	const stop0, stop1 = `{"choices":[{"index":0,"finish_reason":"stop"}]}`, `{"choices": [{"finish_reason": "tool_calls", "index": 1}]}`
	for name, c := range map[string]struct {
		path   string
		events []string
		whole  bool
	}{
		"finish_reason":          {chatPath, []string{open0, stop0}, true},
		"usage behind it":        {chatPath, []string{open0, stop0, `{"choices":[],"usage":{}}`}, true},
		"a second tool call":     {chatPath, []string{`{"choices":[{"delta":{"tool_calls":[{"index":1}]},"index":0}]}`, stop0}, true},
		"both choices":           {chatPath, []string{open0, open1, stop0, stop1}, true},
		"one choice of two":      {chatPath, []string{open0, open1, stop0}, false},
		"finish_reason in text":  {chatPath, []string{`{"choices":[{"delta":{"content":"\"finish_reason\":\"stop\""}}]}`}, false},
		"responses without name": {"/v1/responses", []string{`{"response":{"output":[{"type":"message"}]},"type":"response.completed"}`}, true},
		"a delta without name":   {"/v1/responses", []string{`{"type":"response.output_text.delta","delta":"response.completed"}`}, false},
		"llama.cpp":              {"/completion", []string{`{"stop":false}`, `{"stop":true}`}, true},
		"llama.cpp stops short":  {"/completion", []string{`{"stop":false}`}, false},
		"TGI stops short":        {"/generate_stream", []string{`{"generated_text":null}`}, false},
		"SGLang stops short":     {"/generate", []string{`{"meta_info":{"finish_reason":null}}`}, false},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.add("a", answers(200, eventStream, "data: "+strings.Join(c.events, "\n\ndata: ")+"\n\n"))
			if r := f.ask(c.path, `{"model":"m","messages":[],"input":"x","prompt":"x","text":"x"}`); r.status != 200 || (r.err == nil) != c.whole {
				f.Error(r)
			}
		})
	}
}

func TestCommentsDoNotTruncateAStreamWithAContentLength(t *testing.T) {
	inVirtualFleet(t, "chat", func(f *rig) {
		api := streamAPIs["chat"]
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(len(api.whole())))
			sse([]string{api.token}, delayed(time.Minute, api.sends(api.ending, nil)))(w, r)
		})
		f.want(f.ask(api.path, api.body("hi")), 200, api.whole())
	})
}

func TestShutdownGivesEachRequestAnError(t *testing.T) {
	for name, api := range streamAPIs {
		inVirtualFleet(t, name, func(f *rig) {
			e := f.add("a", api.sends(api.opening+api.token, staysSilent))
			begun := f.begin(api.path, api.body("begun"))
			e.answer(staysSilent)
			commented, unstreamed := f.begin(chatPath, streamed(chat("commented"))), f.begin(chatPath, chat("unstreamed"))
			queued := f.begin(chatPath, chat("queued"))
			time.Sleep(20 * time.Second)
			f.cut(intake.ErrShuttingDown)
			if r := <-begun; !r.has(200, api.token, "shutting_down") || r.err == nil {
				f.Error(r)
			}
			f.want(<-commented, 200, `data: {"error"`, "shutting_down")
			f.want(<-unstreamed, 503, "shutting_down")
			f.want(<-queued, 503, "shutting_down")
		}, withQueue(3))
	}
}

func cardOwnedBy(owner string) string { return `{"id":"m","owned_by":"` + owner + `"}` }

// pausesBetween streams first, pauses, and then streams rest.
func pausesBetween(first string, pause time.Duration, rest string) http.HandlerFunc {
	return streamAPIs["chat"].sends(first, delayed(pause, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, rest) }))
}

func TestEmptyResponseIsCompleteUnlessItMayBeAnAbort(t *testing.T) {
	api := streamAPIs["responses"]
	for owner, tokens := range map[string]string{"llamacpp": "0", "library": "0", "vllm": "500"} {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			stream := api.opening + "event: response.completed\n" + `data: {"response":{"usage":{"input_tokens":9,"output_tokens":` + tokens + "}}}\n\n"
			f.addListing("a", cardOwnedBy(owner), api.sends(stream, nil))
			if r := f.ask(api.path, api.body("hi")); r.text != stream || r.took > 100*time.Millisecond {
				f.Error(r)
			}
			f.wantCounts(0, `kvca_attempts_total{end="whole"} 1`)
		})
	}
}

func TestPrefillProgressEventsAreForwardedAtOnce(t *testing.T) {
	progress := `data: {"choices":[{"index":0,"delta":{"role":"assistant","content":null}}],"prompt_progress":{"processed":0}}` + "\n"
	inVirtualFleet(t, "", func(f *rig) {
		f.addListing("a", cardOwnedBy("llamacpp"), pausesBetween(progress+"\n", 3*time.Second, chatEnd("stop")))
		time.Sleep(5 * time.Second) // the probe of /props is delayed too
		began := time.Now()
		resp, err := f.http.Post("http://gateway"+chatPath, plainJSON, strings.NewReader(streamAPIs["chat"].body("hi")))
		f.must(err)
		defer resp.Body.Close()
		if line, _ := bufio.NewReader(resp.Body).ReadString('\n'); line != progress || time.Since(began) > time.Second {
			f.Errorf("got %q after %v", line, time.Since(began))
		}
	})
}

func TestInterruptedSGLangChatIsNotComplete(t *testing.T) {
	api, card := streamAPIs["chat"], cardOwnedBy("sglang")
	end := `data: {"choices":[{"index":0,"delta":{},"finish_reason":"server_interrupted"}]}` + "\n\ndata: [DONE]\n\n"
	inVirtualFleet(t, "full queue", func(f *rig) {
		f.addListing("a", card, pausesBetween("", time.Second, end))
		done := f.begin(chatPath, api.body("hi"))
		f.add("b", chatAnswer)
		f.want(<-done, 200, "fine")
		f.wantCounts(0, `kvca_attempts_total{end="refused"} 1`)
	})
	viaHTTPAndPicker(t, "failure", func(f *rig) {
		f.addListing("a", card, pausesBetween(roleChunk+chunk, time.Second, end))
		f.want(f.ask(chatPath, api.body("hi")), 200, chunk, "stream_broken")
	})
	for name, before := range map[string]string{"aborted while waiting": roleChunk, "aborted while running": roleChunk + chunk} {
		inVirtualFleet(t, name, func(f *rig) {
			f.addListing("a", card, pausesBetween(before, 50*time.Millisecond, end)).route("/abort_request", status(200))
			done := f.begin(chatPath, api.body("hi"))
			f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
			if r := <-done; r.text != before+end {
				f.Error(r)
			}
			f.wantCounts(0, `kvca_attempts_total{end="aborted"} 1`)
		}, with(withAbortPaths))
	}
}

func TestRoleChunkEndsPrefillOnEnginesThatSendItWithTheFirstToken(t *testing.T) {
	for owner, want := range map[string]float64{"sglang": 10_000, "vllm": 10_000, "vllm-frontend-rs": 2500} {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			f.addListing("a", cardOwnedBy(owner), delayed(time.Second, pausesBetween(roleChunk, 3*time.Second, chatEnd("tool_calls"))))
			f.want(f.ask(chatPath, streamAPIs["chat"].body(long(1, 40_000))), 200)
			synctest.Wait()
			if speed := float64(f.prefillSpeed("a").Value); speed < .9*want || speed > 1.1*want {
				f.Errorf("learned %v tokens a second, want %v", speed, want)
			}
		})
	}
}
