package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/request/setup"
	"kvca/router"
)

func TestErrorForAWrongPathSuggestsTheIntendedOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Paths = []string{"/run"} }))
		for path, want := range map[string]string{
			"/chat/completions":                      "/v1/chat/completions",
			"/v1/v1/messages":                        "/v1/messages",
			"/v1/chat/completions/":                  "/v1/chat/completions",
			"/llm/v1/responses":                      "/v1/responses",
			"/responses/resp_1/cancel":               "/v1/responses/resp_1/cancel",
			"/openai/deployments/m/chat/completions": "/v1/chat/completions",
			"/v1/run":                                "/run",
		} {
			if text := g.expect(404, path, "{}"); codeOf(t, text) != "unknown_path" || !strings.Contains(text, "Did you mean "+want+"?") {
				t.Errorf("%s: %s", path, text)
			}
		}
		for _, path := range []string{"/v1/nothing", "/v1", "/v1/responses/a%20b", "/v1/responses/..%2f", "/" + strings.Repeat("x/", setup.MaxGuessed) + "run"} {
			if text := g.expect(404, path, "{}"); strings.Contains(text, "Did you mean") || !strings.Contains(text, "--path") {
				t.Errorf("%s: %s", path, text)
			}
		}
	})
}

func TestPollOfAVideoJobSaysThatItIsNotSupported(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, with(func(c *rigConfig) { c.Paths = []string{setup.VideoJobsPath} }))
		if text := g.expect(404, setup.VideoJobsPath+"/video_1/content", ""); !strings.Contains(text, "Video jobs can't") {
			t.Error(text)
		}
	})
}

func TestOperatorsPathOverridesABuiltInRoute(t *testing.T) {
	viaHTTPAndPicker(t, "finish_session", func(f *rig) {
		f.add("a", chatAnswer).route("/finish_session", answers(200, "text/plain", "the engine's own"))
		f.want(f.ask("/finish_session?session_id=s", "{}"), 200, "the engine's own")
		if !f.proxy.AnswersHealth("/readyz") {
			f.Error("an engine is to answer /readyz")
		}
	}, with(func(c *rigConfig) { c.Paths = []string{"/finish_session", "/readyz"} }))
}

func TestOllamasPullIsSentToEachServer(t *testing.T) {
	inVirtualFleet(t, "commands", func(f *rig) {
		for _, path := range []string{"/api/pull", "/api/create", "/api/blobs/sha256:00"} {
			if r := f.ask(path, `{"model":"m"}`); !r.has(404, "at each server") || strings.Contains(r.text, "--path") {
				f.Error(r)
			}
		}
	})
}

func TestPathAndBodyThatEnginesReceive(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
			c.PathPrefixes = []string{"/llm", "/openai/deployments/*"}
		})
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			io.WriteString(w, saying(fmt.Sprintf("%s %s %s", r.RequestURI, r.Header.Get("Accept-Encoding"), body)))
		})
		for path, want := range map[string]string{
			"/llm/v1/chat/completions":                       "/v1/chat/completions",
			"/openai/deployments/m/embeddings?api-version=1": "/v1/embeddings?api-version=1",
			"/v1/chat/completions/batch":                     "", "/v1/decisions": "", "/v1/systemone": "", "/v2/embed": "",
		} {
			want = saying(cmp.Or(want, path) + " identity " + chat("hi"))
			if got := g.expect(200, path, "\ufeff"+chat("hi")); got != want {
				t.Errorf("%s: the engine got %q, want %q", path, got, want)
			}
		}
		for _, path := range []string{"/llm/scale_elastic_ep", "/llmv1/completions", "/openai/deployments/completions", "/llm/v1/responses/../../sleep"} {
			g.expect(404, path, chat("hi"))
		}
		for _, prefix := range []string{"", "/", "llm", "/llm/", "/*", "/a/*/b"} {
			if setup.CheckPathPrefix(prefix) == nil {
				t.Errorf("%q is taken as a prefix", prefix)
			}
		}
	})
}

// ollamaChat returns a chat body for Ollama, which streams its response unless options disable
// that.
func ollamaChat(options string, messages ...string) string {
	var body map[string]json.RawMessage
	_ = json.Unmarshal([]byte(chat(messages...)), &body) // chat returns valid JSON
	return `{"model":"m",` + options + `"messages":` + string(body["messages"]) + `}`
}

// ndjson returns a handler that writes and flushes each line, and then calls then.
func ndjson(lines []string, then func()) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/x-ndjson")
		for _, line := range lines {
			io.WriteString(w, line+"\n")
			http.NewResponseController(w).Flush()
		}
		if then != nil {
			then()
		}
	}
}

const (
	ollamaChunk = `{"model":"m","created_at":"2026-01-01T00:00:00Z","message":{"role":"assistant","content":"x"},"done":false}`
	ollamaLast  = `{"model":"m","message":{"role":"assistant","content":""},"done":true,"prompt_eval_count":700,"eval_count":2}`
)

func TestOllamaChatsStayWhereTheirPrefixIs(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 4)
		for _, e := range g.engines {
			e.answer(ndjson([]string{ollamaChunk, ollamaLast}, nil))
		}
		for i := range 10 {
			first := g.post("/api/chat", ollamaChat(`"options":{"temperature":1},"keep_alive":"5m",`, long(i, 2000)))
			if text := read(t, first); text != ollamaChunk+"\n"+ollamaLast+"\n" {
				t.Fatalf("the stream changed to %q", text)
			}
			next := g.post("/api/chat", ollamaChat(`"options":{"temperature":0},`, long(i, 2000), "x", "and then?"))
			read(t, next)
			if at, was := next.Header.Get("X-KVCA-Backend"), first.Header.Get("X-KVCA-Backend"); at != was || next.Header.Get("X-KVCA-Reason") != "hit" {
				t.Errorf("conversation %d went from %s to %s for %s", i, was, at, next.Header.Get("X-KVCA-Reason"))
			}
		}
		for _, want := range []string{`kvca_usage_prompt_tokens_total{model="m"} 14000`, `kvca_usage_completion_tokens_total{model="m"} 40`} {
			if !strings.Contains(g.metrics(), want) {
				t.Errorf("the metrics lack %s", want)
			}
		}
	})
}

func TestTextsForEnginesStayWhereTheirPrefixIs(t *testing.T) {
	longtest.SkipIfShort(t)
	for path, body := range map[string]string{
		"/api/generate": `{"model":"m","stream":false,"prompt":"`, "/generate": `{"parameters":{"max_new_tokens":9},"inputs":"`,
		"/generate_stream": `{"inputs":"`, "/completion": `{"n_predict":5,"prompt":"`, "/infill": `{"n_predict":5,"input_suffix":"","prompt":"`,
	} {
		t.Run(path, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				g := newRig(t, 4)
				for i := range 5 {
					first := g.post(path, body+long(i, 3000)+`"}`)
					read(t, first)
					next := g.post(path, body+long(i, 3000)+` and more"}`)
					read(t, next)
					if at, was := next.Header.Get("X-KVCA-Backend"), first.Header.Get("X-KVCA-Backend"); at != was || first.Header.Get("X-KVCA-Chain-Blocks") == "0" {
						t.Errorf("text %d went from %s to %s", i, was, at)
					}
				}
			})
		})
	}
}

// On the same path, /generate, SGLang calls the prompt field "text".
func TestSGLangsOwnPromptIsMatchedToo(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		body := `{"text":"` + long(1, 3000) + `","sampling_params":{"temperature":`
		g.expect(200, "/generate", body+`0}}`)
		next := g.post("/generate", body+`1}}`)
		read(t, next)
		if n := next.Header.Get("X-KVCA-Matched-Blocks"); n == "0" {
			t.Error("nothing matched")
		}
	})
}

func TestNDJSONErrorIsCountedAndKeepsItsMessage(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(ndjson([]string{ollamaChunk, `{"error":"out of memory"}`}, nil))
		resp := g.post("/api/chat", ollamaChat("", "hi"))
		text, _ := io.ReadAll(resp.Body) // the stream is disconnected
		resp.Body.Close()
		if last, _ := strings.CutPrefix(string(text), ollamaChunk+"\n"); !strings.HasPrefix(last, `{"error":"The backend failed before its stream was complete: out of memory"`) {
			t.Errorf("the stream is %q", text)
		}
		if !strings.Contains(g.metrics(), "kvca_engine_error_events_total 1") {
			t.Error("the error was not counted")
		}
	})
}

func TestBrokenNDJSONStreamEndsWithAnErrorLine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.engines[0].answer(ndjson([]string{ollamaChunk}, func() { panic(http.ErrAbortHandler) }))
		resp := g.post("/api/generate", `{"model":"m","prompt":"hi"}`)
		text, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		last, ok := strings.CutPrefix(string(text), ollamaChunk+"\n")
		var fault struct{ Error, Code string }
		if json.Unmarshal([]byte(last), &fault) != nil || err == nil || !ok || fault.Code != "stream_broken" || fault.Error == "" {
			t.Errorf("%q, %v", text, err)
		}
	})
}

func TestNativeErrorsHaveTheirAPIsShape(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for path, body := range map[string]string{"/api/chat": `{"model":"nope"}`, "/api/show": `{"model":"nope"}`, "/generate": `{"model":"nope","inputs":"x"}`} {
			var fault struct {
				Error, Code string
				Type        string `json:"error_type"`
			}
			text := g.expect(404, path, body)
			if err := json.Unmarshal([]byte(text), &fault); err != nil || fault.Code != "model_not_found" || fault.Error == "" || fault.Type != "not_found_error" {
				t.Errorf("%s: %s", path, text)
			}
		}
		if code := codeOf(t, g.expect(404, "/completion", `{"model":"nope"}`)); code != "model_not_found" {
			t.Errorf("/completion: code %s", code)
		}
	})
}

func TestOllamasOtherPaths(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1, func(c *rigConfig, _ *router.Config, _ *poolConfig) {
			c.Aliases = map[string]string{"gpt": "llama3:latest"}
		})
		llama := g.addEngine("llama", "llama3:latest")
		g.waitReady()
		g.await("both models are known", func() bool { return len(g.pool.Models()) == 2 })
		llama.answer(func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			io.WriteString(w, saying(r.URL.Path+" "+string(b)))
		})
		// A model name without a tag gets the default tag.
		for _, path := range []string{"/api/show", "/api/embed", "/api/embeddings"} {
			if got := g.expect(200, path, `{"model":"llama3"}`); got != saying(path+` {"model":"llama3:latest"}`) {
				t.Errorf("%s: %s", path, got)
			}
		}
		var tags struct {
			Models []struct {
				Name, Model string
				Details     struct {
					ParentModel string `json:"parent_model"`
				}
			}
		}
		text := read(t, g.getURL(g.client.URL+"/api/tags"))
		if err := json.Unmarshal([]byte(text), &tags); err != nil || len(tags.Models) != 3 || tags.Models[0].Name != "gpt" || tags.Models[0].Details.ParentModel != "llama3:latest" {
			t.Errorf("tags %s", text)
		}
		if resp := g.getURL(g.client.URL + "/api/version"); resp.StatusCode != 200 {
			t.Errorf("version: %d %s", resp.StatusCode, read(t, resp))
		} else {
			read(t, resp)
		}
		if code := codeOf(t, g.expect(400, "/completion", `{"prompt":"x"}`)); code != "missing_model" {
			t.Errorf("of several models none was named: code %s", code)
		}
	})
}

func TestTheRootAnswersClientsThatLookForAServer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		for _, ask := range []func(string) (*http.Response, error){g.client.Client().Head, g.client.Client().Get} {
			resp, err := ask(g.client.URL + "/")
			if err != nil {
				t.Fatal(err)
			}
			if read(t, resp); resp.StatusCode != http.StatusOK {
				t.Errorf("%s /: status %d", resp.Request.Method, resp.StatusCode)
			}
		}
	})
}

// addGateway makes another gateway, or the same one, a backend.
func (g *rig) addGateway(id string, other *rig) {
	g.Helper()
	if err := g.pool.Add(backend.Config{ID: id, URL: other.client.URL}); err != nil {
		g.Fatal(err)
	}
}

func (g *rig) statusOf(id string) backend.Status {
	for _, s := range g.pool.Status() {
		if s.ID == id {
			return s
		}
	}
	g.Fatalf("no backend %s", id)
	return backend.Status{}
}

func TestGatewayCannotBeItsOwnBackend(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		g.addGateway("self", g)
		g.await("the gateway finds itself out", func() bool { return g.statusOf("self").Health == "unhealthy" })
		if s := g.statusOf("self"); !strings.Contains(s.LastError, "leads to the gateway itself") || len(s.Models) != 0 {
			g.Errorf("last error %q, models %q", s.LastError, s.Models)
		}
		if s := g.statusOf("e0"); s.Health != "healthy" {
			g.Errorf("the engine beside it is %s", s.Health)
		}
		g.expect(http.StatusOK, "/v1/chat/completions", chat("hi"))
	})
}

// Two gateways have each other as a backend. A request that one cannot serve goes to the other, but
// must not come back.
func TestARequestDoesNotComeBackThroughAnotherGateway(t *testing.T) {
	longtest.SkipIfShort(t)
	first, second := newRig(t, 0, onLoopback), newRig(t, 1, onLoopback)
	var passed atomic.Pointer[[]string]
	second.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
		names := r.Header["Cdn-Loop"]
		passed.Store(&names)
		chatAnswer(w, r)
	})
	first.addGateway("second", second)
	first.await("the second gateway is a backend of the first", func() bool { return len(first.statusOf("second").Models) == 1 })
	second.addGateway("first", first)
	second.await("and the other way round", func() bool { return len(second.statusOf("first").Models) == 1 })
	for range 10 { // some loop back to the first gateway, which rejects them
		first.expect(http.StatusOK, "/v1/chat/completions", chat("hi"), "CDN-Loop", `elsewhere; a="b"`)
	}
	names := strings.Split(strings.Join(*passed.Load(), ","), ", ")
	if len(names) != 3 || names[0] != `elsewhere; a="b"` || names[1] == names[2] {
		t.Errorf("the engine was told of the gateways %q, want the client's and two more", names)
	}

	second.engines[0].answer(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	for range 10 {
		if resp := first.post("/v1/chat/completions", chat("hi")); resp.StatusCode < 500 {
			t.Errorf("without an engine: %d", resp.StatusCode)
		} else {
			resp.Body.Close()
		}
	}
	if text := second.log.String(); !strings.Contains(text, "leads back") || !strings.Contains(text, "backend=first") {
		t.Error("the second gateway does not say which backend leads back")
	}
}

func TestLoopingRequestsAreRejected(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		g := newRig(t, 1)
		var own atomic.Value
		g.engines[0].answer(func(w http.ResponseWriter, r *http.Request) {
			own.Store(r.Header.Get("Cdn-Loop"))
			chatAnswer(w, r)
		})
		g.expect(http.StatusOK, "/v1/chat/completions", chat("hi"))
		name := own.Load().(string)
		for _, c := range []struct {
			path, names string
			status      int
		}{
			{"/v1/chat/completions", name, http.StatusLoopDetected},
			{"/v1/messages", "elsewhere, " + name + ";a=b", http.StatusLoopDetected},
			{"/health", name, http.StatusLoopDetected},
			{"/v1/realtime", name, http.StatusLoopDetected},
			{"/v1/chat/completions", name + "0, elsewhere", http.StatusOK},
		} {
			text := g.expect(c.status, c.path, chat("hi"), "CDN-Loop", c.names)
			if (c.status != http.StatusOK) != strings.Contains(text, `"code":"loop_detected"`) {
				t.Errorf("%s with %q: %s", c.path, c.names, text)
			}
		}
	})
}
