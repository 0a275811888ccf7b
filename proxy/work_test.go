package proxy

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/intake"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
)

// inBothDoors runs a test at the HTTP door and behind a data plane.
func inBothDoors(t *testing.T, name string, test func(f *virtualFleet), options ...rigOption) {
	inVirtualFleet(t, "http/"+name, test, options...)
	behindDataPlane(t, "picker/"+name, func(f *virtualFleet, _ *dataPlane) { test(f) }, options...)
}

// open opens a request such as "POST /tokenize". The caller closes it.
func (f *virtualFleet) open(line, contentType, body string) *request {
	method, path, _ := strings.Cut(line, " ")
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.Header.Set("Content-Type", cmp.Or(contentType, "application/json"))
	x := new(request)
	x.open(&f.proxy.stages, f.proxy.config(), intake.Arrival{Request: r, ResponseHeader: make(http.Header), Upload: http.NewResponseController(httptest.NewRecorder())})
	return x
}

// admit is open, and also reads the prompt.
func (f *virtualFleet) admit(line, contentType, body string) *request {
	f.Helper()
	x := f.open(line, contentType, body)
	_, err := x.admit()
	f.must(err)
	return x
}

// book books a backend for an admitted request.
func (f *virtualFleet) book(x *request) *booking.Reservation {
	f.Helper()
	x.model.booker.Open(&x.model.prompt, &x.past)
	g, err := x.model.booker.Book(f.Context(), &x.wait)
	f.must(err)
	return g
}

var withCustomPath = with(func(c *rigConfig) { c.Paths = []string{"/custom"} })

func TestRequestTellsTheRouterItsWork(t *testing.T) {
	type work struct {
		kind              query.Work
		streamed, partial bool
		limit             int64
	}
	inVirtualFleet(t, "", func(f *virtualFleet) {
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
	inVirtualFleet(t, "", func(f *virtualFleet) {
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

func TestOnlyWholeAnswersTellTheRouterTheirLength(t *testing.T) {
	const counted = `{"choices":[{"finish_reason":%q}],"usage":{"prompt_tokens":9,"completion_tokens":80}}`
	inVirtualFleet(t, "", func(f *virtualFleet) {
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

func (f *virtualFleet) prefillSpeed(id string) fleet.Sourced[int] {
	return f.router.Capacity(f.facts(id), "m").Prefill
}

func TestAnswerThatIsNotStreamedAsAskedTeachesNoPrefillSpeed(t *testing.T) {
	inBothDoors(t, "", func(f *virtualFleet) {
		f.add("a", delayed(time.Minute, chatAnswer))
		f.want(f.ask(chatPath, streamAPIs["chat"].body(long(1, 40_000))), 200)
		if speed := f.prefillSpeed("a"); speed.From != fleet.FromDefault {
			f.Errorf("learned %+v", speed)
		}
	}, with(func(c *rigConfig) { c.StreamKeepalive = 0 }))
}

func TestEnginesOwnTimingsTeachThePrefillSpeed(t *testing.T) {
	const timings = `{"choices":[],"usage":{"prompt_tokens":10000,"completion_tokens":1},"timings":{"cache_n":0,"prompt_n":10000,"prompt_ms":2000}}`
	for name, c := range map[string]struct{ path, body, answer string }{
		"llama.cpp": {chatPath, chat(long(1, 40_000)), timings},
		"Ollama": {
			"/api/generate", `{"model":"m","stream":false,"prompt":"` + long(1, 40_000) + `"}`,
			`{"done":true,"prompt_eval_count":10000,"prompt_eval_duration":2000000000,"eval_count":1}`,
		},
	} {
		inBothDoors(t, name, func(f *virtualFleet) {
			f.add("a", delayed(time.Minute, answersJSON(c.answer)))
			f.want(f.ask(c.path, c.body), 200)
			if speed := f.prefillSpeed("a"); speed.From != fleet.FromTraffic || speed.Value < 4500 || speed.Value > 5500 {
				f.Errorf("learned %+v, want about 5,000 tokens a second", speed)
			}
		}, func(_ *rigConfig, _ *router.Config, p *poolConfig) { p.SlowStart = -1 })
	}
}

const roleChunk = `data: {"choices":[{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}]}` + "\n\n"

func TestChunkWithOnlyTheRoleIsNoOutput(t *testing.T) {
	longtest.SkipIfShort(t)
	api := streamAPIs["chat"]
	rest := api.token + "data: [DONE]\n\n"
	inBothDoors(t, "prefill", func(f *virtualFleet) {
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
	}, with(func(c *rigConfig) { c.FirstOutputTimeout = time.Second })) // which the role ends: an engine may hide its reasoning
	inBothDoors(t, "silence", func(f *virtualFleet) {
		f.add("a", api.sends(roleChunk, staysSilent))
		f.want(f.ask(chatPath, api.body("hi")), 200, "--stream-idle")
	})
}
