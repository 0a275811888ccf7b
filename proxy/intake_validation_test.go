package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/admin"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/router"
)

// Each kind of bad input gets the right status and a stable code in the error format of the
// endpoint's API. No engine sees the request, and the rig checks that no error is logged.
func TestBadInputIsRejectedInTheAPIsErrorFormat(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		deep := strings.Repeat("[", 300) + strings.Repeat("]", 300)
		for _, c := range []struct {
			name, body string
			status     int
			code       string
		}{
			{"no body", "", 400, "invalid_json"},
			{"cut off", `{"model":"m","messages":[`, 400, "invalid_json"},
			{"not JSON", `hello`, 400, "invalid_json"},
			{"trailing garbage", chat("hi") + "x", 400, "invalid_json"},
			{"two values", chat("hi") + chat("hi"), 400, "invalid_json"},
			{"an array", `[]`, 400, "not_an_object"},
			{"null", `null`, 400, "not_an_object"},
			{"a string", `"x"`, 400, "not_an_object"},
			{"bad escape", `{"model":"m","messages":[{"role":"user","content":"\x"}]}`, 400, "invalid_json"},
			{"control character", "{\"model\":\"m\",\"messages\":[{\"role\":\"user\",\"content\":\"a\nb\"}]}", 400, "invalid_json"},
			{"invalid UTF-8", "{\"model\":\"m\",\"x\":\"\xff\"}", 400, "invalid_utf8"},
			{"too deep", `{"model":"m","x":` + deep + `}`, 400, "too_deep"},
			{"endless nesting", `{"model":"m","x":` + strings.Repeat(`[`, 1<<20), 400, "too_deep"},
			{"no model", `{"messages":[]}`, 400, "missing_model"},
			{"null model", `{"model":null,"messages":[]}`, 400, "missing_model"},
			{"number for a model", `{"model":7,"messages":[]}`, 400, "missing_model"},
			{"empty model", `{"model":"","messages":[]}`, 400, "missing_model"},
			{"unknown model", `{"model":"nope","messages":[]}`, 404, "model_not_found"},
			{"unknown model, bad messages", `{"model":"nope","messages":7}`, 404, "model_not_found"},
		} {
			for _, path := range []string{"/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages", "/v1/embeddings"} {
				text := g.expect(c.status, path, c.body)
				if code := codeOf(t, text); code != c.code {
					t.Errorf("%s to %s: code %s, want %s", c.name, path, code, c.code)
				}
				anthropicShape := strings.HasPrefix(text, `{"type":"error","error":{"type":"`)
				if anthropicShape != (path == "/v1/messages") {
					t.Errorf("%s to %s: the shape is wrong: %s", c.name, path, text)
				}
			}
		}
		if n := g.engines[0].served.Load(); n != 0 {
			t.Errorf("the engine saw %d bad requests", n)
		}
	})
}

// The gateway leaves the validation of messages and parameters to the engine.
func TestMessageValidationIsLeftToTheEngine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, body := range []string{
			`{"model":"m"}`, `{"model":"m","messages":[]}`, `{"model":"m","messages":7}`, `{"model":"m","messages":[1,null,"x"]}`,
			`{"model":"m","messages":[{"role":"user","content":"\ud800"}]}`, `{"model":"m","temperature":1e999999999,"x":1e999999999}`,
			`{"model":"m","model":"m","messages":[{"content":"x","role":"user"}],"messages":[]}`,
		} {
			g.expect(200, "/v1/chat/completions", body)
		}
	})
}

func TestBodiesBeyondTheLimit(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, announced := range []bool{true, false} {
			req, _ := http.NewRequest(http.MethodPost, g.client.URL+"/v1/chat/completions", io.LimitReader(zeros{}, 64<<20))
			if announced {
				req.ContentLength = 64 << 20
			}
			resp, err := g.client.Client().Do(req)
			if err != nil {
				t.Fatalf("announced %v: %v", announced, err)
			}
			if code := codeOf(t, read(t, resp)); resp.StatusCode != 413 || code != "body_too_large" {
				t.Errorf("announced %v: status %d, code %s", announced, resp.StatusCode, code)
			}
		}
	})
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = ' '
	}
	return len(b), nil
}

func TestBodiesShareABudget(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.MaxBodyBytes, c.BodyBudget = 1<<20, 1<<20 })
		inside, goOn := make(chan struct{}), make(chan struct{})
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			close(inside)
			simtest.Receive(t, goOn)
			chatAnswer(w, r)
		})
		done := make(chan string)
		go func() { done <- g.expect(200, "/v1/chat/completions", chat(long(1, 900_000))) }()
		simtest.Receive(t, inside)
		resp := g.post("/v1/chat/completions", chat(long(2, 900_000)))
		if code := codeOf(t, read(t, resp)); resp.StatusCode != 503 || code != "gateway_busy" || resp.Header.Get("Retry-After") == "" {
			t.Errorf("status %d, code %s, headers %v", resp.StatusCode, code, resp.Header)
		}
		close(goOn)
		simtest.Receive(t, done)
	})
}

func TestUnknownPathsAndMethods(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		if code := codeOf(t, g.expect(404, "/v1/nothing", "{}")); code != "unknown_path" {
			t.Errorf("code %s", code)
		}
		resp := g.getURL(g.client.URL + "/v1/chat/completions")
		if code := codeOf(t, read(t, resp)); resp.StatusCode != 405 || code != "method_not_allowed" || resp.Header.Get("Allow") != "POST" {
			t.Errorf("status %d, code %s, allow %q", resp.StatusCode, code, resp.Header.Get("Allow"))
		}
		text := read(t, g.getURL(g.client.URL+"/v1/models/nope"))
		if code := codeOf(t, text); code != "model_not_found" {
			t.Errorf("code %s", code)
		}
	})
}

func TestInvalidRequestIDsAreReplaced(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, id := range []string{strings.Repeat("x", 200), "two words"} {
			resp := g.post("/v1/chat/completions", chat("hi"), "X-Request-Id", id)
			read(t, resp)
			if got := resp.Header.Get("X-Request-Id"); got == id || len(got) != 32 {
				t.Errorf("%q became %q", id, got)
			}
		}
	})
}

// Anthropic's clients read the ID from the header Request-Id.
func TestTheRequestIDHasTheNameThatTheClientLooksFor(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Request-Id", "the engine's")
			chatAnswer(w, r)
		})
		const message = `{"model":"m","max_tokens":9,"messages":[{"role":"user","content":"hi"}]}`
		for _, c := range []struct {
			path, body string
			status     int
			want       string
		}{
			{"/v1/messages", message, 200, "mine"},
			{"/v1/messages/count_tokens", message, 200, "mine"},
			{"/v1/messages", "{", 400, "mine"},
			{"/v1/chat/completions", chat("hi"), 200, "the engine's"},
			{"/v1/chat/completions", "{", 400, ""},
		} {
			resp := g.post(c.path, c.body, "X-Request-Id", "mine")
			text := read(t, resp)
			if resp.StatusCode != c.status || resp.Header.Get("X-Request-Id") != "mine" || strings.Join(resp.Header["Request-Id"], ",") != c.want {
				t.Errorf("%s: %d %v", c.path, resp.StatusCode, resp.Header)
			}
			if c.status == 400 && c.path == "/v1/messages" && !strings.Contains(text, `"details":{"error_code":"invalid_json"}`) {
				t.Errorf("the code is not where Anthropic's client looks for it: %s", text)
			}
		}
	})
}

// The gateway stops reading an endless header. The test writes the request to the socket directly,
// since net/http's client closes the connection after a failed write and can lose the response.
func TestHeadersHaveABound(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		statuses := newRig(t, 1).raw(chatLine + "\r\nX-Big: " + strings.Repeat("x", 200<<10))
		if !slices.Equal(statuses, []int{http.StatusRequestHeaderFieldsTooLarge}) {
			t.Errorf("statuses %v, want 431", statuses)
		}
	})
}

// A model stays known while a backend that served it is configured. If all its backends are down,
// clients get 503 and never 404.
func TestAModelWhoseBackendsAreDownStaysKnown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 2)
		for _, e := range g.engines {
			e.Close()
		}
		for i := range 4 {
			resp := g.post("/v1/chat/completions", chat(long(i, 100)))
			if text := read(t, resp); resp.StatusCode != 502 && resp.StatusCode != 503 {
				t.Errorf("status %d: %s", resp.StatusCode, text)
			}
		}
		if err := g.pool.Remove("e0"); err != nil {
			t.Fatal(err)
		}
		if err := g.pool.Remove("e1"); err != nil {
			t.Fatal(err)
		}
		// While no model is known at all, the gateway cannot claim that this model does not exist.
		if code := codeOf(t, g.expect(503, "/v1/chat/completions", chat("hi"))); code != "no_backend" {
			t.Errorf("code %s", code)
		}
		g.engines = nil
		fmt.Fprint(io.Discard, g.metrics())
	})
}

func TestRequestWithoutAModelGetsTheOnlyOne(t *testing.T) {
	for _, owner := range []string{"vllm", "llamacpp", "sglang"} {
		viaHTTPAndPicker(t, owner, func(f *rig) {
			f.addListing("a", `{"id":"m","owned_by":"`+owner+`"}`, echoBody)
			for _, path := range []string{chatPath, "/v1/completions", "/v1/embeddings", "/v1/rerank"} {
				for _, body := range []string{`{}`, `{"model":null}`, `{"model": "" }`} {
					f.want(f.ask(path, body), 200, `"model":"m"`)
				}
				f.want(f.ask(path, `{"model":7}`), 400, "missing_model")
			}
			f.addListing("b", `{"id":"other","owned_by":"`+owner+`"}`, echoBody)
			f.want(f.ask(chatPath, `{}`), 400, "missing_model")
		})
	}
}

func TestOpenedPathTakesItsModelFromTheQuery(t *testing.T) {
	inVirtualFleet(t, "props", func(f *rig) {
		add := func(model string) {
			f.addListing(model, `{"id":"`+model+`"}`, chatAnswer).route("/props", func(w http.ResponseWriter, r *http.Request) {
				answersJSON(`{"at":"`+model+"?"+r.URL.RawQuery+`"}`)(w, r)
			})
		}
		get := func(query, key string) reply {
			return f.request("GET", "http://gateway/props?"+query, "", "Authorization", key)
		}
		add("coder")
		f.want(get("model=unknown", "all"), 200, "coder?model=unknown")
		add("vision")
		f.want(get("model=coder", "all"), 200, "coder?model=coder")
		f.want(get("model=eyes", "all"), 200, "vision?model=vision")
		f.want(get("model=unknown", "all"), 404)
		f.want(get("model=vision", "some"), 403)
		f.want(get("model=coder&model=vision", "some"), 400, "ambiguous_model")
	}, with(func(c *rigConfig) {
		c.Paths = []string{"/props"}
		c.Aliases = map[string]string{"eyes": "vision"}
		c.Tenants = people{"all": {Name: "all"}, "some": {Name: "some", Models: []string{"coder"}}}
	}))
}

func TestFlexReachesOnlyEnginesThatTakeIt(t *testing.T) {
	const flex = `{"model":"m","service_tier":"flex"}`
	refuse := func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"message":"extra_forbidden: service_tier"}`, http.StatusBadRequest)
	}
	strict := func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); bytes.Contains(body, []byte("service_tier")) {
			refuse(w, r)
			return
		}
		chatAnswer(w, r)
	}
	for owner, c := range map[string]struct {
		answer   http.HandlerFunc
		status   int
		says     string
		attempts int64
	}{
		"vllm":           {echoBody, 200, "flex", 1},
		"tensorrt_llm":   {strict, 200, "", 1},
		"unknown":        {strict, 200, "", 2},
		"always refuses": {refuse, 400, "", 2},
	} {
		inVirtualFleet(t, owner, func(f *rig) {
			e := f.addListing("a", `{"id":"m","owned_by":"`+owner+`"}`, c.answer)
			before := e.served.Load()
			f.want(f.ask(chatPath, flex), c.status, c.says)
			if got := e.served.Load() - before; got != c.attempts {
				f.Errorf("%d attempts, want %d", got, c.attempts)
			}
		})
	}
}

func TestGoSDKGetsKeepalivesWithoutEmptyLines(t *testing.T) {
	inVirtualFleet(t, "a late first token", func(f *rig) {
		f.add("a", delayed(20*time.Second, sse([]string{`data: {"choices":[{"delta":{"content":"a"}}]}` + "\n\n", "data: [DONE]\n\n"}, nil)))
		for header, want := range map[[2]string]string{
			{"User-Agent", "OpenAI/Go 3.42.0"}:     ": waiting\ndata:",
			{"X-Stainless-Lang", "go"}:             ": waiting\ndata:",
			{"User-Agent", "OpenAI/Python 3.76.1"}: "data:", // reply.text omits keep-alives with empty lines
		} {
			if r := f.ask(chatPath, streamed(chat("hi")), header[:]...); !strings.HasPrefix(r.text, want) {
				f.Errorf("%v gets %q, want it to begin with %q", header, r.text, want)
			}
		}
	})
}

func TestLongHeadersAreRefusedByTheirLimit(t *testing.T) {
	s := httptest.NewUnstartedServer(nil)
	s.Config = NewHTTPServer(status(200), slog.New(slog.DiscardHandler))
	s.Start()
	defer s.Close()
	for size, want := range map[int]int{60 << 10: 200, 100 << 10: 431} {
		request, _ := http.NewRequest(http.MethodGet, s.URL, nil)
		request.Header.Set("Cookie", strings.Repeat("x", size))
		resp, err := s.Client().Do(request)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want || want == 431 && !strings.Contains(string(text), "65536 bytes") {
			t.Errorf("%d bytes: %d %s", size, resp.StatusCode, text)
		}
	}
}

func TestLargeAdminBodyIsRefusedByItsLimit(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 0)
		for _, path := range []string{"/workers", "/backends"} {
			status, text := g.adminDo(http.MethodPost, path, `{"url":"`+strings.Repeat("x", 1<<20)+`"}`)
			if status != 413 || !strings.Contains(text, "body_too_large") || !strings.Contains(text, "1048576 bytes") {
				t.Errorf("%s: %d %.200s", path, status, text)
			}
		}
	})
}

func TestBodyThatSGLangWouldUnpackIsRefusedAsCompressed(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, "\x28\xb5\x2f\xfd", "X-Body-Compressed", "zstd"), 415, "zstd")
	})
}

func TestDisabledTokenAPIIsReportedAsAMissingPathNotAWrongKey(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		const path = "/inference/v1/generate"
		f.add("a", chatAnswer).route(path, answers(403, "application/json",
			`{"error":{"message":"Scale-out endpoints are disabled. Restart vllm serve with --enable-scale-out to enable them.","code":403}}`))
		got := f.ask(path, `{"model":"m","token_ids":[1,2],"sampling_params":{}}`)
		if !strings.Contains(got.String(), "--enable-scale-out") || strings.Contains(f.log.String(), "key") {
			f.Errorf("%v, with the log:\n%s", got, f.log)
		}
	})
}

func TestFailedScrapeOfTheNodeIsReadable(t *testing.T) {
	failing := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return nil, errors.New("no metrics") })
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics", nil)
	r.Header.Set("Accept-Encoding", "gzip")
	admin.MetricsHandler(failing).ServeHTTP(w, r)
	if w.Code != 500 || w.Header().Get("Content-Encoding") != "" || !strings.HasSuffix(w.Body.String(), "no metrics\n") {
		t.Errorf("%d %v %q", w.Code, w.Header(), w.Body)
	}
}

func TestEveryCopyOfABodyCountsTowardTheBudget(t *testing.T) {
	longtest.SkipIfShort(t)
	const size = 3 << 20
	padding := strings.Repeat("x", size)
	form := "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nalias\r\n--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + padding + "\r\n--b--\r\n"
	for name, c := range map[string]struct{ path, kind, body string }{
		"parsed":            {chatPath, "application/json", chat(padding)},
		"by an alias":       {"/v1/embeddings", "application/json", `{"model":"alias","input":"` + padding + `"}`},
		"a form's alias":    {"/v1/audio/transcriptions", "multipart/form-data; boundary=b", form},
		"filtered, no JSON": {"/run", "text/plain", padding},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("a", delayed(time.Minute, chatAnswer))
			held := f.begin(c.path, c.body, "Content-Type", c.kind)
			time.Sleep(time.Second)
			if used := f.proxy.intake.BodyBytes(); used > size+1024 {
				f.Errorf("a request that waits for its engine holds %d bytes, want at most its body's", used)
			}
			f.want(<-held, 200)
			f.atRest()
			other := f.open("GET /", "", "")
			defer other.close()
			// The rest of the budget fits the body, but no copy of it.
			f.must(other.call.Body.BookCopies(int(f.proxy.config().BodyBudget) - size - 1024))
			// A form is not parsed and is edited in place, so it needs no copy.
			if got := f.ask(c.path, c.body, "Content-Type", c.kind); c.body == form {
				f.want(got, 200)
			} else {
				f.want(got, 503, "gateway_busy")
			}
		}, with(func(r *rigConfig) {
			r.Aliases, r.Paths = map[string]string{"alias": "m"}, []string{"/run"}
			if c.path == "/run" {
				r.Steering = bodyfilter.Steering{Mode: bodyfilter.SteeringStrip, Fields: []string{"stripped"}}
			}
		}))
	}
}

func TestCopyWithoutTransferFieldsCountsTowardTheBodyBudget(t *testing.T) {
	const size = 3 << 20
	inVirtualFleet(t, "guarded", func(f *rig) {
		f.start("a", delayed(time.Minute, chatAnswer)).route("/version", answersJSON(`{"version":"0.32.0"}`))
		f.register(backend.Config{ID: "a", Role: "decode", KVTransfer: "nixl"})
		f.must(f.pool.WaitReady(context.Background()))
		held := f.begin(chatPath, `{"kv_transfer_params":{},`+chat(strings.Repeat("x", size))[1:])
		time.Sleep(time.Second)
		if used := f.proxy.intake.BodyBytes(); used < 2*size {
			f.Errorf("%d bytes are booked for two bodies of %d", used, size)
		}
		f.want(<-held, 200)
	})
}

// formOf returns a multipart form with the fields in order. A name that begins with @ is a file.
func formOf(t testing.TB, fields ...string) (body, kind string) {
	t.Helper()
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	for i := 0; i+1 < len(fields); i += 2 {
		var part io.Writer
		var err error
		if name, file := strings.CutPrefix(fields[i], "@"); file {
			part, err = w.CreateFormFile(name, `a "b".mp3`)
		} else {
			part, err = w.CreateFormField(name)
		}
		if err != nil {
			t.Fatal(err)
		}
		io.WriteString(part, fields[i+1])
	}
	w.Close()
	return b.String(), w.FormDataContentType()
}

func TestAFormGoesToItsModelAndPassesByteForByte(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.Aliases = map[string]string{"whisper-1": "w"} })
		ears := g.addEngine("ears", "w")
		g.waitReady()
		g.await("both models are known", func() bool { return len(g.pool.Models()) == 2 })
		var got atomic.Pointer[string]
		var active atomic.Int64
		for _, e := range g.engines {
			e.answer(func(w http.ResponseWriter, r *http.Request) {
				b, _ := io.ReadAll(r.Body)
				text := string(b)
				got.Store(&text)
				active.Store(g.ledger.Load(g.facts(e.id).Number).Active)
				io.WriteString(w, "a text")
			})
		}
		audio := long(1, 200_000) + "\r\n--model"
		for _, path := range []string{"/v1/audio/transcriptions", "/v1/audio/translations", "/v1/images/edits", "/v1/images/variations"} {
			body, kind := formOf(t, "@file", audio, "model", "w", "language", "de")
			if text := g.expect(200, path, body, "Content-Type", kind); text != "a text" || *got.Load() != body || active.Load() != 1 {
				t.Errorf("%s: answered %q, active %d, same body %v", path, text, active.Load(), *got.Load() == body)
			}
		}
		body, kind := formOf(t, "model", "whisper-1", "@file", audio)
		g.expect(200, "/v1/audio/transcriptions", body, "Content-Type", kind)
		if want := strings.Replace(body, "whisper-1", "w", 1); *got.Load() != want {
			t.Errorf("the alias was spliced to %.300q", *got.Load())
		}
		if ears.served.Load() != 5 {
			t.Errorf("%d of 5 forms went where their model is", ears.served.Load())
		}
		none, kind := formOf(t, "@file", audio)
		if code := codeOf(t, g.expect(400, "/v1/audio/transcriptions", none, "Content-Type", kind)); code != "missing_model" {
			t.Errorf("no model: code %s", code)
		}
		two, kind := formOf(t, "model", "w", "model", "m")
		if code := codeOf(t, g.expect(400, "/v1/audio/transcriptions", two, "Content-Type", kind)); code != "invalid_form" {
			t.Errorf("two models: code %s", code)
		}
		other, kind := formOf(t, "model", "nope")
		if code := codeOf(t, g.expect(404, "/v1/audio/transcriptions", other, "Content-Type", kind)); code != "model_not_found" {
			t.Errorf("unknown model: code %s", code)
		}
	})
}

func TestSpeechAndTheLikeAreRoutedByModel(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		answerAt := func(path string) string {
			if path == "/v1/audio/speech" {
				return "ID3\x00\xff"
			}
			return saying(path)
		}
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, answerAt(r.URL.Path)) })
		for _, path := range []string{
			"/v1/audio/speech", "/v1/images/generations", "/pooling", "/classify", "/v1/classify", "/score", "/rerank", "/v2/rerank",
			"/v1/tokenize", "/v1/detokenize",
		} {
			if got := g.expect(200, path, `{"model":"m","input":"x"}`); got != answerAt(path) {
				t.Errorf("%s: %q", path, got)
			}
			if code := codeOf(t, g.expect(404, path, `{"model":"x"}`)); code != "model_not_found" {
				t.Errorf("%s: code %s", path, code)
			}
		}
	})
}

// A key that is restricted to some models must not hide another model in a part that the gateway
// and an engine parse differently.
func TestAmbiguousFormsAreRejectedIfModelsAreRestricted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Tenants = people{"key": {Name: "acme", Models: []string{"m"}}} }))
		send := func(status int, body string) string {
			return g.expect(status, "/v1/audio/transcriptions", body, "Authorization", "Bearer key", "Content-Type", "multipart/form-data; boundary=b")
		}
		model := "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n"
		for _, part := range []string{
			`Content-Disposition: form-data; name="file"; filename="a.wav"` + "\r\nContent-Type: audio/wav",
			`content-disposition: form-data; name=file; filename="ä.wav"; filename*=UTF-8''%C3%A4.wav`,
		} {
			send(200, model+"--b\r\n"+part+"\r\n\r\nx\r\n--b--\r\n")
		}
		for _, part := range []string{
			`Content-Disposition: form-data; name="x"; name="model"`,
			`Content-Disposition: form-data; name="x"` + "\r\n" + `Content-Disposition: form-data; name="model"`,
			`Content-Disposition: form-data; name="x\"; name=\"model"`,
			`Content-Disposition: form-data; name*=utf-8''model`,
			"Content-Disposition: form-data;\r\n name=\"model\"",
			"Content-Disposition: form-data; name=\"x\"\nContent-Disposition: form-data; name=\"model\"",
			"Content-Type: text/plain",
		} {
			if code := codeOf(t, send(400, model+"--b\r\n"+part+"\r\n\r\nbig\r\n--b--\r\n")); code != "invalid_form" {
				t.Errorf("%s: code %s", part, code)
			}
		}
		send(400, strings.Replace(model, "--b", "--b \t\r\n\r\nx\r\n--b", 1)+"--b\r\n") // no closing boundary
	})
}
