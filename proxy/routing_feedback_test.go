package proxy

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/intake"
	"kvca/proxy/status/observe"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
)

// open opens a request such as "POST /tokenize". The caller closes it.
func (f *rig) open(line, contentType, body string) *request {
	method, path, _ := strings.Cut(line, " ")
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", cmp.Or(contentType, "application/json"))
	x := new(request)
	x.open(&f.proxy.stages, f.proxy.config(), intake.Arrival{Request: r, ResponseHeader: make(http.Header), Upload: http.NewResponseController(httptest.NewRecorder())})
	return x
}

// admit calls open, and also parses the prompt.
func (f *rig) admit(line, contentType, body string) *request {
	f.Helper()
	x := f.open(line, contentType, body)
	_, err := x.admit()
	f.must(err)
	return x
}

// book reserves a backend for an admitted request.
func (f *rig) book(x *request) *booking.Reservation {
	f.Helper()
	x.model.booker.Open(&x.model.prompt, &x.past)
	g, err := x.model.booker.Book(f.Context(), &x.wait)
	f.must(err)
	return g
}

var withCustomPath = with(func(c *rigConfig) { c.Paths = []string{"/custom"} })

func TestRequestReportsItsWorkToTheRouter(t *testing.T) {
	type work struct {
		kind              query.Work
		streamed, partial bool
		limit             int64
	}
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", chatAnswer)
		f.proxy.env.Responses.Put("resp_1", "a", "")
		for _, c := range []struct {
			line, members string
			want          work
		}{
			{"POST /v1/chat/completions", `,"max_tokens":9`, work{limit: 9}},
			{"POST /v1/messages", `,"stream":true`, work{streamed: true}},
			{"POST /v1/responses", `,"previous_response_id":"resp_1"`, work{partial: true}},
			{"POST /api/chat", ``, work{streamed: true}},
			{"POST /api/generate", `,"stream":false,"context":[1]`, work{partial: true}},
			{"POST /generate_stream", ``, work{streamed: true}},
			{"POST /v1/embeddings", ``, work{kind: query.WorkPrompt}},
			{"POST /api/embed", ``, work{kind: query.WorkPrompt}},
			{"POST /rerank", ``, work{kind: query.WorkPrompt}},
			{"POST /api/show", ``, work{kind: query.WorkNone}},
			{"POST /v1/responses/input_tokens", ``, work{kind: query.WorkNone}},
			{"GET /v1/responses/resp_1", ``, work{kind: query.WorkNone}},
			{"POST /custom", ``, work{}},
			{"GET /custom", ``, work{kind: query.WorkNone}},
		} {
			x := f.admit(c.line, "", `{"model":"m"`+c.members+`}`)
			q := x.model.prompt.Request
			x.close()
			if got := (work{q.Work, !q.Unstreamed, q.PartialPrompt, q.MaxOutputTokens}); got != c.want {
				f.Errorf("%s %s: got %+v, want %+v", c.line, c.members, got, c.want)
			}
		}
	}, withCustomPath)
}

func TestMediaCountAsMediaAtEveryEndpoint(t *testing.T) {
	data := strings.Repeat("A", 1<<20)
	part := `{"type":"image_url","image_url":{"url":"data:image/png;base64,` + data + `"}}`
	form := func(field string) string {
		return "--b\r\nContent-Disposition: form-data; name=\"stream\"\r\n\r\ntrue\r\n" +
			"--b\r\nContent-Disposition: form-data; name=\"" + field + "\"\r\n\r\n" + data + "\r\n--b--\r\n"
	}
	const formType = "multipart/form-data; boundary=b"
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", chatAnswer)
		for _, c := range []struct {
			path, contentType, body string
			tokens                  int64
		}{
			{"/v1/embeddings", "", `{"model":"m","messages":[{"content":[` + part + `]}]}`, 1024},
			{"/v1/chat/completions/batch", "", `{"model":"m","messages":[[{"content":[` + part + `]}]]}`, 1024},
			{"/score", "", `{"text_2":{"content":[` + part + `]}}`, 1024},
			{"/v1/images/edits", formType, form("image[]"), 1024},
			{"/v1/audio/transcriptions", formType, form("file"), 2048},
			{"/custom", "image/png", data, 1024},
			{"/custom", "audio/wav", data, 2048},
		} {
			x := f.admit("POST "+c.path, c.contentType, c.body)
			q, tokens := x.model.prompt.Request, x.model.prompt.EstimateTokens()
			x.close()
			if !q.Media || tokens < c.tokens || tokens > c.tokens+30 || q.Unstreamed == (c.contentType == formType) {
				f.Errorf("%s: media %v, unstreamed %v, %d tokens; want about %d", c.path, q.Media, q.Unstreamed, tokens, c.tokens)
			}
		}
	}, withCustomPath)
}

func TestOnlyCompleteResponsesReportTheirLengthToTheRouter(t *testing.T) {
	const counted = `{"choices":[{"finish_reason":%q}],"usage":{"prompt_tokens":9,"completion_tokens":80}}`
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", chatAnswer)
		for _, c := range []struct {
			path, reason string
			end          error
			want         int64
		}{{chatPath, "stop", io.EOF, 40}, {chatPath, "abort", io.EOF, 0}, {chatPath, "stop", io.ErrUnexpectedEOF, 0}, {"/v1/score", "stop", io.EOF, 0}} {
			x := f.admit("POST "+c.path, "", `{"model":"m","n":2}`)
			x.try.Open(f.proxy.feedback.NewReporter(&x.model.prompt, f.book(x), &x.past))
			body := io.MultiReader(strings.NewReader(fmt.Sprintf(counted, c.reason)), iotest.ErrReader(c.end))
			o := &x.try.Outcome
			*o = attempt.Outcome{Source: f.pool.Get("a"), Response: &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(body)}}
			o.Answer = answer.NewReader(o.Response, x.call.Client.Endpoint.API())
			x.try.Feedback.NoteHeaders(&o.Answer.Scanner)
			for o.Answer.Err == nil {
				o.Answer.Next()
			}
			x.try.FinishAnswer(nil)
			o.Close()
			got := reflect.ValueOf(x.try.Reservation.Ticket).Elem().FieldByName("timing").FieldByName("outputTokens").Int()
			x.close()
			if got != c.want {
				f.Errorf("%s, ended by %s and %v: %d tokens, want %d", c.path, c.reason, c.end, got, c.want)
			}
		}
	})
}

func (f *rig) prefillSpeed(id string) fleet.Sourced[int] {
	return f.router.Capacity(f.facts(id), "m").Prefill
}

func TestPrefillSpeedIsNotLearnedFromAnUnexpectedlyNonStreamingResponse(t *testing.T) {
	viaHTTPAndPicker(t, "", func(f *rig) {
		f.add("a", delayed(time.Minute, chatAnswer))
		f.want(f.ask(chatPath, streamAPIs["chat"].body(long(1, 40_000))), 200)
		if speed := f.prefillSpeed("a"); speed.From != fleet.FromDefault {
			f.Errorf("learned %+v", speed)
		}
	}, with(func(c *rigConfig) { c.StreamKeepalive = 0 }))
}

func TestPrefillSpeedIsLearnedFromTheEnginesTimings(t *testing.T) {
	const timings = `{"choices":[],"usage":{"prompt_tokens":10000,"completion_tokens":1},"timings":{"cache_n":0,"prompt_n":10000,"prompt_ms":2000}}`
	for name, c := range map[string]struct{ path, body, answer string }{
		"llama.cpp": {chatPath, chat(long(1, 40_000)), timings},
		"Ollama": {
			"/api/generate", `{"model":"m","stream":false,"prompt":"` + long(1, 40_000) + `"}`,
			`{"done":true,"prompt_eval_count":10000,"prompt_eval_duration":2000000000,"eval_count":1}`,
		},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("a", delayed(time.Minute, answersJSON(c.answer)))
			f.want(f.ask(c.path, c.body), 200)
			if speed := f.prefillSpeed("a"); speed.From != fleet.FromTraffic || speed.Value < 4500 || speed.Value > 5500 {
				f.Errorf("learned %+v, want about 5,000 tokens a second", speed)
			}
		}, func(_ *rigConfig, _ *router.Config, p *poolConfig) { p.SlowStart = -1 })
	}
}

const roleChunk = `data: {"choices":[{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}]}` + "\n\n"

func TestChunkWithOnlyTheRoleIsNotOutput(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	rest := api.token + "data: [DONE]\n\n"
	viaHTTPAndPicker(t, "prefill", func(f *rig) {
		f.add("a", api.sends(roleChunk, delayed(2*time.Second, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, rest) })))
		done := f.begin(chatPath, api.body(long(1, 40_000)))
		time.Sleep(time.Second)
		if load := f.ledger.Load(f.facts("a").Number); load.Novel == 0 {
			f.Errorf("load %+v behind the role; want the prompt still booked", load)
		}
		if r := <-done; r.text != roleChunk+rest {
			f.Error(r)
		}
		synctest.Wait()
		if speed := f.prefillSpeed("a").Value; speed < 4500 || speed > 5500 {
			f.Errorf("learned %d tokens a second, want 5,000", speed)
		}
	}, with(func(c *rigConfig) { c.FirstOutputTimeout = time.Second })) // the role stops this timer, as reasoning may be hidden
	viaHTTPAndPicker(t, "silence", func(f *rig) {
		f.add("a", api.sends(roleChunk, staysSilent))
		f.want(f.ask(chatPath, api.body("hi")), 200, "--stream-idle")
	})
}

func (f *rig) retries() float64 {
	var m dto.Metric
	f.must(f.proxy.env.Metrics.Retries.Write(&m))
	return m.GetCounter().GetValue()
}

func TestRetriesEnd(t *testing.T) {
	for name, c := range map[string]struct {
		answer  http.HandlerFunc
		retries float64
	}{"at --attempts": {status(503), 2}, "at the second broken connection": {delayed(time.Second, aborts), 1}} {
		inVirtualFleet(t, name, func(f *rig) {
			for i := range 5 {
				f.add(fmt.Sprint("e", i), c.answer)
			}
			f.ask(chatPath, chat("hi"))
			if got := f.retries(); got != c.retries {
				f.Errorf("%v retries, want %v", got, c.retries)
			}
		})
	}
	inVirtualFleet(t, "at the backend of a stored response", func(f *rig) {
		api := streamAPIs["responses"]
		e := f.add("a", api.sends(api.whole(), nil))
		f.addListing("spare", `{"id":"small"}`, chatAnswer)
		f.want(f.ask(api.path, api.body("hi")), 200)
		e.answer(status(503))
		r := f.ask(api.path, `{"model":"m","input":"more","previous_response_id":"resp_1"}`)
		if r.status != 503 || r.header.Get("X-Kvca-Model") != "" || f.retries() != 0 {
			f.Errorf("the request fell back: %v", r)
		}
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m": {"small"}} }))
}

func TestRetriesReachTheLastBackend(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "a new one, for all requests of a lost engine", func(f *rig) {
		f.add("dies", delayed(time.Second, aborts))
		time.AfterFunc(time.Second/2, func() { f.add("new", chatAnswer) })
		if failed := f.flood(200, time.Millisecond, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(i, 100))) }); failed > 0 {
			f.Errorf("%d of 200 requests failed", failed)
		}
	})
	inVirtualFleet(t, "an avoided one", func(f *rig) {
		e := f.add("avoided", status(401))
		f.ask(chatPath, chat("hi"))
		e.answer(chatAnswer)
		f.add("fails", status(503))
		f.want(f.ask(chatPath, chat("hi")), 200, "fine")
	})
}

func TestGatewayLearnsFromResponses(t *testing.T) {
	inVirtualFleet(t, "the prompt at the headers, and the tokens' length at the end", func(f *rig) {
		f.add("a", func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			io.WriteString(w, `{"usage":{"prompt_tokens":4000,"completion_tokens":1}}`)
		})
		before, done := f.router.Tokens("m", 8000), f.begin(chatPath, chat(long(1, 8000)))
		learned := f.blocks.Held(f.facts("a").Number)
		<-done
		synctest.Wait()
		if after := f.router.Tokens("m", 8000); learned == 0 || after <= before {
			f.Errorf("%d blocks were learned; 8000 bytes went from %d to %d tokens", learned, before, after)
		}
	})
	inVirtualFleet(t, "that a queue has room again", func(f *rig) {
		e := f.add("a", nil)
		defer time.Sleep(time.Minute) // for the streams to end
		for i := range 20 {
			e.answer([]http.HandlerFunc{streamAPIs["chat"].sends(chunk, delayed(time.Second, aborts)), status(429)}[i%2])
			f.begin(chatPath, chat("hi"))
			time.Sleep(5 * time.Millisecond)
		}
		if f.pool.MayHaveAvoided() {
			f.Error("refusals that were not in a row made requests avoid the backend")
		}
	})
	inVirtualFleet(t, "that a model has gone", func(f *rig) {
		f.add("a", answers(404, "application/json", "{\"error\":{\"message\":\"The model `m` does not exist.\"}}"))
		f.ask(chatPath, chat("hi"))
		if !strings.Contains(f.log.String(), "no longer serves a model") {
			f.Errorf("the pool was not told:\n%s", f.log)
		}
	})
}

// attemptSpan is a tracer that keeps the status of the last attempt.
type attemptSpan struct {
	observe.Span
	status atomic.Int64
}

func (s *attemptSpan) Start(*http.Request, time.Time) observe.Span { return s }
func (s *attemptSpan) TraceID() string                             { return "" }
func (s *attemptSpan) Attempt(string, http.Header)                 {}
func (s *attemptSpan) Attempted(status int, _ string)              { s.status.Store(int64(status)) }
func (s *attemptSpan) End(*observe.Record)                         {}

func TestTrailersReachTheClientAndTheStatusTheTrace(t *testing.T) {
	span := new(attemptSpan)
	inVirtualFleet(t, "chunked", func(f *rig) {
		f.add("a", streamAPIs["chat"].sends(chunk+lastOnes, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(http.TrailerPrefix+"X-Load", "7") }))
		resp, err := f.http.Post("http://gateway"+chatPath, "application/json", strings.NewReader(chat("hi")))
		f.must(err)
		read(f.T, resp)
		if resp.Trailer.Get("X-Load") != "7" || span.status.Load() != 200 {
			f.Errorf("trailers %v, traced status %d", resp.Trailer, span.status.Load())
		}
	}, with(func(c *rigConfig) { c.Tracer = span }))
}

func TestAWaiterUsesAPrefillEngineThatCameMeanwhile(t *testing.T) {
	inVirtualFleet(t, "always split", func(f *rig) {
		f.start("d", delayed(time.Minute, chatAnswer))
		f.register(backend.Config{ID: "d", Role: "decode"})
		f.waitReady()
		first, waiter := f.begin(chatPath, splitChat(1, false)), f.begin(chatPath, splitChat(2, false))
		time.Sleep(time.Second)
		var asked atomic.Bool
		f.start("p", func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			asked.CompareAndSwap(false, strings.Contains(string(body), "kv_transfer_params"))
			chatAnswer(w, r)
		})
		f.register(backend.Config{ID: "p", Role: "prefill"})
		<-first
		if r := <-waiter; !asked.Load() {
			f.Errorf("the request went whole: %v", r)
		}
	}, withQueue(1), alwaysSplit)
}

// tokenAPI has the events of one API's stream, as format strings. text and call take a text, and
// ending takes the number of tokens.
type tokenAPI struct {
	streamAPI
	text, call string
}

func tokenAPIs() map[string]tokenAPI {
	data := func(value string) string { return "data: " + value + "\n\n" }
	named := func(name, members string) string {
		return "event: " + name + "\n" + data(`{"type":"`+name+`",`+members+"}")
	}
	choice := func(members string) string { return data(`{"choices":[{"index":0,` + members + "}]}") }
	ending := choice(`"finish_reason":"stop"`) + data(`{"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":%d}}`) + data("[DONE]")
	const usage, messages = `"usage":{"input_tokens":9,"output_tokens":%d}`, `"messages":[{"role":"user","content":%q}]`
	return map[string]tokenAPI{
		"chat": {
			streamAPI{path: chatPath, request: messages, contentType: eventStream, opening: choice(`"delta":{"role":"assistant"}`), ending: ending},
			choice(`"delta":{"content":%q}`), choice(`"delta":{"tool_calls":[{"function":{"arguments":%q}}]}`),
		},
		"completions": {
			streamAPI{path: "/v1/completions", request: `"prompt":%q`, contentType: eventStream, ending: ending},
			choice(`"text":%q`), choice(`"text":%q`),
		},
		"messages": {
			streamAPI{
				path: "/v1/messages", request: messages, contentType: eventStream, opening: streamAPIs["messages"].opening,
				ending: named("message_delta", `"delta":{"stop_reason":"end_turn"},`+usage) + streamAPIs["messages"].ending,
			},
			named("content_block_delta", `"delta":{"text":%q}`), named("content_block_delta", `"delta":{"partial_json":%q}`),
		},
		"responses": {
			streamAPI{
				path: "/v1/responses", request: `"input":%q`, contentType: eventStream, opening: opening("resp_1"),
				ending: named("response.completed", `"response":{`+usage+"}"),
			},
			named("response.output_text.delta", `"delta":%q`), named("response.function_call_arguments.delta", `"delta":%q`),
		},
		"ollama": {
			streamAPI{path: "/api/chat", request: messages, contentType: "application/x-ndjson", ending: `{"done":true,"prompt_eval_count":9,"eval_count":%d}` + "\n"},
			`{"message":{"content":%q},"done":false}` + "\n", `{"message":{"tool_calls":[{"function":{"arguments":{"code":%q}}}]},"done":false}` + "\n",
		},
	}
}

// tokenScript describes a response: hidden tokens, text events, a tool call whose tokens the engine
// holds back, and the same text again. Each token is word.
type tokenScript struct {
	hidden, events, perEvent, held int
	word                           string
}

const scriptedStep = 20 * time.Millisecond

// play sends the response after the given prefill time. It calls beforeEnd when all text has been
// sent.
func (s tokenScript) play(api tokenAPI, prefill time.Duration, beforeEnd func()) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		send := func(format string, events, tokens int) {
			for range events {
				time.Sleep(time.Duration(tokens) * scriptedStep)
				fmt.Fprintf(w, format, strings.Repeat(s.word, tokens))
				w.(http.Flusher).Flush()
			}
		}
		time.Sleep(prefill)
		api.sends(api.opening, nil)(w, r)
		time.Sleep(time.Duration(s.hidden) * scriptedStep)
		send(api.text, s.events, s.perEvent)
		send(api.call, min(s.held, 1), s.held)
		send(api.text, s.events, s.perEvent)
		time.Sleep(time.Millisecond)
		beforeEnd()
		fmt.Fprintf(w, api.ending, s.hidden+2*s.events*s.perEvent+s.held)
	}
}

func (d *diagnosed) wantScriptedStep(where string, ms *float64) {
	d.Helper()
	if ms == nil {
		d.Errorf("%s has no time per token", where)
	} else if math.Abs(*ms/float64(scriptedStep.Milliseconds())-1) > 0.1 {
		d.Errorf("%s has %v ms a token, want %v", where, *ms, scriptedStep)
	}
}

func TestTimePerTokenDoesNotDependOnHowEventsGroupTokens(t *testing.T) {
	for kind, c := range map[string]struct {
		tokenScript
		needsCount bool // the text alone gives a wrong token count
	}{
		"plain":                  {tokenScript{events: 50, perEvent: 1, word: " the"}, false},
		"20 in an event":         {tokenScript{events: 2, perEvent: 20, word: " the"}, false},
		"a held call":            {tokenScript{events: 10, perEvent: 1, held: 200, word: "code"}, false},
		"some hidden reasoning":  {tokenScript{hidden: 100, events: 50, perEvent: 1, word: " the"}, false},
		"much hidden reasoning":  {tokenScript{hidden: 900, events: 20, perEvent: 1, word: " the"}, false},
		"drafts of digits":       {tokenScript{events: 50, perEvent: 3, word: "1"}, true},
		"a call of short tokens": {tokenScript{events: 10, perEvent: 1, held: 200, word: "()"}, true},
		"a call of long tokens":  {tokenScript{events: 10, perEvent: 1, held: 100, word: " because"}, true},
	} {
		for name, api := range tokenAPIs() {
			inDiagnosedFleet(t, kind+"/"+name, func(d *diagnosed) {
				d.add("a", c.play(api, 200*time.Millisecond, func() {
					if !c.needsCount {
						d.wantScriptedStep("the running stream", d.status().Usage.Models[0].TimePerToken)
					}
				}))
				d.want(d.ask(api.path, api.body("hi")), 200)
				s := d.status()
				d.wantScriptedStep("the usage", s.Usage.Models[0].TimePerToken)
				d.wantScriptedStep("the backend", s.Backends[0].LastMinute.TPOT)
			})
		}
	}
}

func TestVLLMsRoleChunkSeparatesHiddenReasoningFromPrefill(t *testing.T) {
	for name, script := range map[string]tokenScript{
		"long words behind reasoning": {hidden: 200, events: 50, perEvent: 1, word: " because"},
		"drafts of digits":            {events: 50, perEvent: 3, word: "1"},
	} {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			api := tokenAPIs()["chat"]
			d.addListing("a", `{"id":"m","owned_by":"vllm"}`, script.play(api, 5*time.Second, func() {}))
			d.want(d.ask(api.path, api.body("hi")), 200)
			d.wantScriptedStep("the backend", d.status().Backends[0].LastMinute.TPOT)
		})
	}
}

func TestAnswerInOnePieceHasNoTimePerToken(t *testing.T) {
	for name, api := range tokenAPIs() {
		inDiagnosedFleet(t, name, func(d *diagnosed) {
			call := fmt.Sprintf(api.call, strings.Repeat("code", 100))
			d.add("a", delayed(6*time.Second, api.sends(api.opening+call+call+fmt.Sprintf(api.ending, 300), nil)))
			d.want(d.ask(api.path, api.body("hi")), 200)
			if s := d.status(); s.Usage.Models[0].TimePerToken != nil || s.Backends[0].LastMinute.TPOT != nil {
				d.Errorf("got %s", d.get("/cluster/status"))
			}
		})
	}
}

func TestSilentStreamIsNotAHangWhileAnotherStreamFlows(t *testing.T) {
	for engine, kind := range testableEngines {
		inVirtualFleet(t, engine, func(f *rig) {
			api, s := tokenAPIs()["chat"], f.addScheduler(kind)
			s.stopped.Store(true) // neither its counters nor a test request show progress
			s.answer(tokenScript{events: 1, perEvent: 1, held: 9000, word: "code"}.play(api, 0, func() {}))
			silent := f.begin(api.path, api.body("write a file"))
			s.answer(tokenScript{events: 100, perEvent: 50, word: " the"}.play(api, 0, func() {}))
			f.want(f.ask(api.path, api.body("tell a story")), 200, "[DONE]")
			f.want(<-silent, 200, "[DONE]")
			f.wantReason("")
		})
	}
}
