package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
)

// cuttingServer is a fake Ollama with the model m and four bytes per token. It reloads the model
// when num_ctx changes, drops the oldest messages of a prompt that exceeds its context, and counts
// only the tokens that it has kept.
type cuttingServer struct {
	*virtualEngine
	mu                           sync.Mutex
	byDefault, loaded, trainedOn int
	loads, cuts, answers         int
	lastPrompt                   string
}

// addCuttingServer adds a server with the default context length byDefault. The model is loaded
// with the context length loaded, or not at all if that is 0.
func (f *rig) addCuttingServer(id string, byDefault, loaded int) *cuttingServer {
	s := &cuttingServer{byDefault: byDefault, loaded: loaded, trainedOn: 65536}
	s.virtualEngine = f.start(id, s.chat)
	s.route("/v1/models", answersJSON(`{"data":[{"id":"m:latest","owned_by":"library"}]}`))
	s.route("/api/tags", answersJSON(`{"models":[{"name":"m:latest"}]}`))
	s.route("/api/ps", s.listLoaded)
	f.register(backend.Config{ID: id})
	return s
}

func (s *cuttingServer) with(use func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	use()
}

func (s *cuttingServer) counts() (answers, cuts, loads int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.answers, s.cuts, s.loads
}

func (s *cuttingServer) listLoaded(w http.ResponseWriter, r *http.Request) {
	var entry string
	s.with(func() {
		if s.loaded > 0 {
			entry = fmt.Sprintf(`{"name":"m:latest","context_length":%d}`, s.loaded)
		}
	})
	answersJSON(`{"models":[`+entry+`]}`)(w, r)
}

func (s *cuttingServer) chat(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Messages []struct{ Content string }
		Stream   bool
		Options  struct {
			NumCtx int `json:"num_ctx"`
		}
	}
	json.NewDecoder(r.Body).Decode(&request)
	if r.URL.Path == chatPath {
		request.Options.NumCtx = 0
	}
	var texts []string
	for _, m := range request.Messages {
		texts = append(texts, m.Content)
	}
	tokens, cached := s.compute(texts, request.Options.NumCtx)
	time.Sleep(100 * time.Millisecond)
	if r.URL.Path == chatPath && request.Stream {
		answers(200, "text/event-stream", fmt.Sprintf("data: %s\n\ndata: "+`{"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":1}}`+"\n\ndata: [DONE]\n\n",
			`{"choices":[{"delta":{"content":"ok"},"finish_reason":"stop"}]}`, tokens))(w, r)
		return
	}
	if r.URL.Path == chatPath {
		answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":"ok"}}],"usage":{"prompt_tokens":%d,"completion_tokens":1}}`, tokens))(w, r)
		return
	}
	answersJSON(fmt.Sprintf(`{"message":{"content":"ok"},"done":true,"prompt_eval_count":%d,"prompt_eval_cached_count":%d,"eval_count":1}`, tokens, cached))(w, r)
}

func (s *cuttingServer) compute(texts []string, numCtx int) (tokens, cached int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if wanted := min(cmp.Or(numCtx, s.byDefault), s.trainedOn); wanted != s.loaded {
		s.loaded, s.lastPrompt = wanted, ""
		s.loads++
	}
	s.answers++
	prompt := strings.Join(texts, "")
	if len(prompt)/4 > s.loaded {
		s.cuts++
	}
	for len(prompt)/4 > s.loaded && len(texts) > 1 {
		texts = texts[1:]
		prompt = strings.Join(texts, "")
	}
	if strings.HasPrefix(prompt, s.lastPrompt) {
		cached = len(s.lastPrompt) / 4
	}
	s.lastPrompt = prompt
	return min(len(prompt)/4, s.loaded), cached
}

// askOllama sends a chat to a path. numCtx is 0 for none.
func (f *rig) askOllama(path string, numCtx int, messages ...string) reply {
	f.Helper()
	members := `{"stream":false,`
	if numCtx > 0 {
		members += fmt.Sprintf(`"options":{"num_ctx":%d},`, numCtx)
	}
	r := f.ask(path, members+chat(messages...)[1:])
	f.want(r, 200)
	return r
}

// aboutDocument returns a chat about a text with the given number of tokens.
func aboutDocument(seed, tokens int) []string {
	return []string{long(seed, 4*tokens), "I have read it.", "Sum it up."}
}

const ollamaChatPath = "/api/chat"

func TestPromptsAvoidAServerThatWouldTruncateThem(t *testing.T) {
	for _, path := range []string{chatPath, ollamaChatPath} {
		viaHTTPAndPicker(t, path, func(f *rig) {
			short := f.addCuttingServer("short", 4096, 4096)
			f.addCuttingServer("long", 32768, 32768)
			for i := range 30 {
				f.askOllama(path, 0, aboutDocument(i, 4100+900*i)...)
			}
			if answers, _, _ := short.counts(); answers > 0 {
				f.Errorf("the short server got %d long prompts", answers)
			}
			for i := range 60 {
				f.askOllama(path, 0, long(100+i, 4000))
			}
			// The short server's cache fills sooner, so it gets 17 prompts on average, with a
			// deviation of 2.
			if answers, _, _ := short.counts(); answers < 7 || answers > 30 {
				f.Errorf("the short server got %d of 60 short prompts, want 7 to 30", answers)
			}
		})
	}
}

func TestGrowingChatMovesBeforeItIsTruncated(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *rig) {
		short := f.addCuttingServer("short", 4096, 4096)
		history := []string{long(0, 2000)}
		f.askOllama(ollamaChatPath, 0, history...)
		f.addCuttingServer("long", 32768, 32768)
		for turn := range 12 {
			history = append(history, "ok", long(1+turn, 2000))
			f.askOllama(ollamaChatPath, 0, history...)
		}
		if answers, cuts, _ := short.counts(); answers < 4 || cuts > 0 {
			f.Errorf("the short server answered %d turns and cut %d, want the first ones whole", answers, cuts)
		}
	})
}

func TestContextIsRememberedWhileTheModelIsUnloaded(t *testing.T) {
	inVirtualFleet(t, "both cold", func(f *rig) {
		short, other := f.addCuttingServer("short", 4096, 4096), f.addCuttingServer("long", 32768, 32768)
		for i := range 10 {
			short.with(func() { short.loaded = 0 })
			other.with(func() { other.loaded = 0 })
			time.Sleep(10 * time.Second)
			f.askOllama(chatPath, 0, aboutDocument(i, 9000)...)
		}
		if _, cuts, _ := short.counts(); cuts > 0 {
			f.Errorf("%d prompts were cut", cuts)
		}
	})
}

func TestNumCtxDecidesWhetherAPromptFits(t *testing.T) {
	inVirtualFleet(t, "a long num_ctx fits the short server", func(f *rig) {
		f.addCuttingServer("long", 32768, 32768)
		f.must(f.pool.Drain("long"))
		short := f.addCuttingServer("short", 4096, 4096)
		f.askOllama(ollamaChatPath, 0, "hi")
		f.askOllama(ollamaChatPath, 16384, "hi")
		f.must(f.pool.Undrain("long"))
		time.Sleep(10 * time.Second)
		for i := range 10 {
			withOption := f.askOllama(ollamaChatPath, 16384, aboutDocument(i, 9000)...)
			ignored := f.askOllama(chatPath, 16384, aboutDocument(10+i, 9000)...)
			if withOption.backend != "short" || ignored.backend != "long" {
				f.Fatalf("with num_ctx to %s, and at OpenAI's API to %s", withOption.backend, ignored.backend)
			}
		}
		if _, cuts, _ := short.counts(); cuts > 0 {
			f.Errorf("%d prompts were cut", cuts)
		}
	})
}

func TestProgramsWithDifferentNumCtxSettleOnDifferentServers(t *testing.T) {
	for name, c := range map[string]struct{ loadedA, loadedB, first, second int }{
		"both have their default":  {4096, 4096, 0, 32768},
		"one has a client's value": {32768, 4096, 0, 32768},
		"nothing is loaded":        {0, 0, 0, 32768},
		"both programs set it":     {4096, 4096, 2048, 8192},
		"beyond the model's limit": {4096, 4096, 0, 1 << 20},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			a, b := f.addCuttingServer("a", 4096, c.loadedA), f.addCuttingServer("b", 4096, c.loadedB)
			for i := range 60 {
				f.askOllama(ollamaChatPath, []int{c.first, c.second}[i%2], long(i, 800))
				time.Sleep(time.Duration(i%7) * 300 * time.Millisecond)
			}
			_, _, loadsA := a.counts()
			_, _, loadsB := b.counts()
			if loadsA+loadsB > 4 {
				f.Errorf("%d and %d loads, want 4 at most", loadsA, loadsB)
			}
		})
	}
}

func TestLoadByAnotherNodeChangesNoDefault(t *testing.T) {
	inVirtualFleet(t, "a short server is loaded with a long context", func(f *rig) {
		other := f.addCuttingServer("long", 16384, 16384)
		f.askOllama(ollamaChatPath, 32768, "hi")
		short := f.addCuttingServer("short", 4096, 4096)
		short.with(func() { short.loaded = 32768 })
		time.Sleep(10 * time.Second)
		if r := f.askOllama(chatPath, 0, aboutDocument(1, 9000)...); r.backend != other.id {
			f.Errorf("went to %s", r.backend)
		}
	})
}

func TestTruncatedPromptsAreAFindingAndNotAnEviction(t *testing.T) {
	play := func(d *diagnosed, context int) {
		d.addCuttingServer("a", context, context)
		history := []string{long(0, 3000)}
		for turn := range 29 {
			history = append(history, "ok", long(1+turn, 3000))
			d.askOllama(ollamaChatPath, 0, history...)
		}
		for line := range strings.Lines(d.get("/metrics")) {
			if strings.Contains(line, `"evicted"`) && !strings.HasSuffix(line, " 0\n") {
				d.Errorf("want no eviction, got %s", line)
			}
		}
	}
	inDiagnosedFleet(t, "short", func(d *diagnosed) {
		play(d, 4096)
		d.wantOnly(finding.CutPrompts, "a", "of 29 prompts", "OLLAMA_CONTEXT_LENGTH")
	})
	inDiagnosedFleet(t, "just long enough", func(d *diagnosed) {
		play(d, 23000)
		d.wantNone(20 * time.Second)
	})
}

// limitedTo responds like a vLLM with the given context length, at four bytes per token.
func limitedTo(tokens int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if size, _ := io.Copy(io.Discard, r.Body); int(size)/4 > tokens {
			answers(400, "application/json", `{"error":{"message":"This model's maximum context length is exceeded."}}`)(w, r)
			return
		}
		chatAnswer(w, r)
	}
}

// addLimited adds an engine that lists its model's context, and refuses longer prompts.
func (f *rig) addLimited(id, model string, tokens int) *virtualEngine {
	return f.addListing(id, fmt.Sprintf(`{"id":%q,"max_model_len":%d}`, model, tokens), limitedTo(tokens))
}

func TestRejectionIsPreferredToTruncation(t *testing.T) {
	inVirtualFleet(t, "vLLM beside Ollama", func(f *rig) {
		f.addLimited("refuses", "m:latest", 4096)
		f.addCuttingServer("cuts", 8192, 8192)
		for i := range 10 {
			f.want(f.ask(chatPath, chat(aboutDocument(i, 5000)...)), 200)
		}
		for i := range 10 {
			f.want(f.ask(chatPath, chat(aboutDocument(10+i, 20000)...)), 400, "maximum context")
		}
	})
}

func TestOtherEnginesThatTruncateAreAvoidedToo(t *testing.T) {
	for owner, routes := range map[string]map[string]string{
		"sglang": {
			"/v1/models":   `{"data":[{"id":"m","owned_by":"sglang","max_model_len":%d}]}`,
			"/server_info": `{"dp_size":1,"allow_auto_truncate":true,"context_length":%d}`,
		},
		"LM Studio": {
			"/v1/models":     `{"data":[{"id":"m","owned_by":"organization_owner","created":%d}]}`,
			"/api/v1/models": `{"models":[{"key":"m","loaded_instances":[{"id":"m","config":{"context_length":%d}}]}]}`,
		},
	} {
		inVirtualFleet(t, owner, func(f *rig) {
			for id, tokens := range map[string]int{"short": 4096, "long": 32768} {
				e := f.start(id, chatAnswer)
				for path, page := range routes {
					e.route(path, answersJSON(fmt.Sprintf(page, tokens)))
				}
				f.register(backend.Config{ID: id})
			}
			for i := range 20 {
				if r := f.ask(chatPath, chat(long(i, 20000))); r.backend != "long" {
					f.Fatal(r)
				}
			}
		})
	}
}

func TestPromptIsNotReportedTooLongWhileTheLongerBackendIsDown(t *testing.T) {
	inVirtualFleet(t, "drained", func(f *rig) {
		f.addLimited("short", "m", 4096)
		f.addLimited("long", "m", 16384)
		f.must(f.pool.Drain("long"))
		f.want(f.ask(chatPath, chat(long(1, 40_000))), 503, "enough context")
		f.want(f.ask(chatPath, chat(long(2, 400_000))), 400, "maximum context")
		f.addLimited("spare", "small", 16384)
		f.want(f.ask(chatPath, chat(long(3, 40_000))), 200)
	}, withFallback)
	inVirtualFleet(t, "full", func(f *rig) {
		f.addLimited("short", "m", 4096)
		f.addLimited("long", "m", 16384).answer(status(429))
		for i := range 10 {
			f.want(f.ask(chatPath, chat(long(i, 20_000))), 429)
		}
	})
}

// addConfirmedServer adds a cuttingServer that has answered a request with its default context.
// Other servers must be drained.
func (f *rig) addConfirmedServer(id string, tokens int) *cuttingServer {
	s := f.addCuttingServer(id, tokens, tokens)
	f.askOllama(chatPath, 0, "hi")
	time.Sleep(time.Second)
	s.with(func() { s.answers = 0 })
	return s
}

func (s *cuttingServer) wantAnswers(f *rig, want int) {
	f.Helper()
	if answers, _, _ := s.counts(); answers != want {
		f.Errorf("%s has got %d requests, want %d", s.id, answers, want)
	}
}

const asStream = `"stream":true`

func TestPromptThatEveryServerWouldTruncateGets400(t *testing.T) {
	viaHTTPAndPicker(t, "loaded", func(f *rig) {
		s := f.addConfirmedServer("a", 4096)
		text := long(1, 40_000)
		for path, body := range map[string]string{
			chatPath:          withMembers(chat(aboutDocument(1, 10_000)...), asStream),
			"/v1/completions": fmt.Sprintf(`{"model":"m","prompt":%q}`, text),
			"/v1/embeddings":  fmt.Sprintf(`{"model":"m","input":[%q,%[1]q]}`, text),
			"/v1/responses":   fmt.Sprintf(`{"model":"m","truncation":"disabled","input":[{"type":"function_call_output","call_id":"1","output":%q}]}`, text),
			"/v1/messages":    fmt.Sprintf(`{"model":"m","max_tokens":9,"messages":[{"role":"user","content":[{"type":"text","text":%q}]}]}`, text),
		} {
			r := f.ask(path, body)
			for _, words := range []string{"context_length_exceeded", "This model's maximum context length is 4096", "prompt is too long: ", "--cut-prompts"} {
				f.want(r, 400, words)
			}
		}
		s.wantAnswers(f, 0)
	})
}

func TestPromptIsTruncatedIfThatIsRequested(t *testing.T) {
	document := chat(aboutDocument(1, 10_000)...)
	inVirtualFleet(t, "by the client", func(f *rig) {
		f.addConfirmedServer("a", 4096)
		f.askOllama(ollamaChatPath, 0, aboutDocument(1, 10_000)...)
		f.want(f.ask(chatPath, withMembers(document, `"truncate_prompt_tokens":-1`)), 200)
		f.want(f.ask(chatPath, withMembers(document, `"truncation":"auto"`)), 200)
	})
	inVirtualFleet(t, "by the operator", func(f *rig) {
		f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, document), 200)
	}, with(func(c *rigConfig) { c.CutPrompts = true }))
}

func TestLongBodyWithAShortPromptIsServed(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *rig) {
		f.addConfirmedServer("a", 4096).answer(answersJSON(`{"choices":[{"message":{"content":"ok"}}],"usage":{"prompt_tokens":3000,"completion_tokens":1}}`))
		text := long(1, 60_000)
		for _, message := range []string{
			fmt.Sprintf(`"content":"ok","reasoning":%q`, text),
			fmt.Sprintf(`"content":"<think>%s</think>ok"`, text),
			fmt.Sprintf(`"content":[{"type":"reasoning","text":%q}]`, text),
			fmt.Sprintf(`"content":%q`, strings.Repeat("x"+strings.Repeat(" ", 40), 1000)),
			fmt.Sprintf(`"content":%q`, strings.Repeat("привет ", 2500)),
		} {
			f.want(f.ask(chatPath, `{"model":"m","messages":[{"role":"assistant",`+message+`},{"role":"user","content":"Go on."}]}`), 200)
		}
	})
}

func TestTruncatingServerIsNotALastResort(t *testing.T) {
	document := chat(aboutDocument(1, 10_000)...)
	viaHTTPAndPicker(t, "the longer server is drained", func(f *rig) {
		short := f.addConfirmedServer("short", 4096)
		f.addCuttingServer("long", 32768, 32768)
		f.must(f.pool.Drain("long"))
		f.want(f.ask(chatPath, document), 503, "enough context")
		short.wantAnswers(f, 0)
	})
	inVirtualFleet(t, "the longer server fails", func(f *rig) {
		short := f.addConfirmedServer("short", 4096)
		f.addCuttingServer("long", 32768, 32768).answer(status(503))
		f.want(f.ask(chatPath, document), 503)
		short.wantAnswers(f, 0)
	})
	inVirtualFleet(t, "a fallback has a longer context", func(f *rig) {
		short := f.addConfirmedServer("short", 4096)
		f.want(f.ask(chatPath, document), 400)
		f.addLimited("spare", "small", 16384)
		f.want(f.ask(chatPath, document), 200)
		f.want(f.ask(chatPath, chat(aboutDocument(2, 40_000)...)), 400, "--cut-prompts")
		f.must(f.pool.Drain("spare"))
		f.want(f.ask(chatPath, document), 503, "enough context")
		f.must(f.pool.Undrain("spare"))
		f.addLimited("refuses", "m:latest", 4096) // the model is now available, and rejects the prompt
		f.want(f.ask(chatPath, document), 400)
		short.wantAnswers(f, 0)
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m:latest": {"small"}} }))
}

func TestContextOfAColdModelIsReadBeforeTheFirstOutput(t *testing.T) {
	inVirtualFleet(t, "a stream", func(f *rig) {
		s := f.addCuttingServer("a", 4096, 0)
		document := withMembers(chat(aboutDocument(1, 10_000)...), asStream)
		f.want(f.ask(chatPath, document), 400, "context_length_exceeded")
		f.want(f.ask(chatPath, document), 400)
		s.wantAnswers(f, 1)

		s.with(func() { s.byDefault, s.loaded = 32768, 0 }) // a restart, as the error message advises
		time.Sleep(10 * time.Second)
		f.want(f.ask(chatPath, document), 200)
	})
}

func TestResponseWhoseUsageProvesTruncationIsWithheld(t *testing.T) {
	document := chat(aboutDocument(1, 4400)...) // too close to the limit to reject in advance
	inVirtualFleet(t, "whole", func(f *rig) {
		s := f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, document), 400, "context_length_exceeded")
		f.want(f.ask(chatPath, document), 400)
		s.wantAnswers(f, 1)
	})
	inVirtualFleet(t, "a short stream that arrives at once", func(f *rig) {
		f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, withMembers(document, asStream)), 400, "context_length_exceeded")
	})
	inVirtualFleet(t, "with an image", func(f *rig) {
		f.addConfirmedServer("a", 4096).answer(answersJSON(`{"choices":[{"text":"ok"}],"usage":{"prompt_tokens":600,"completion_tokens":1}}`))
		withImage := func(tokens int) string {
			return fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":[{"type":"text","text":%q},`+
				`{"type":"image_url","image_url":{"url":"data:image/png;base64,%s"}}]}]}`, long(1, 4*tokens), strings.Repeat("AbCd", 50_000))
		}
		f.want(f.ask(chatPath, withImage(500)), 200)
		f.want(f.ask(chatPath, withImage(4400)), 400, "context_length_exceeded")
	})
}

// countingStreams has the last events of each API's stream, as format strings that take the number
// of prompt tokens. On /v1/messages, Ollama's first event has only an estimate.
var countingStreams = map[string]struct{ opening, ending, errorEvent string }{
	"chat": {"", `data: {"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":1}}` + "\n\ndata: [DONE]\n\n", `data: {"error"`},
	"messages": {
		"event: message_start\n" + `data: {"message":{"usage":{"input_tokens":1}}}` + "\n\n",
		"event: message_delta\n" + `data: {"delta":{"stop_reason":"end_turn"},"usage":{"input_tokens":%d,"output_tokens":1}}` + "\n\nevent: message_stop\ndata: {}\n\n", "event: error",
	},
	"responses": {"", "event: response.completed\n" + `data: {"response":{"usage":{"input_tokens":%d,"output_tokens":1}}}` + "\n\n", "event: response.failed"},
}

// chinese returns the given number of varied Chinese characters.
func chinese(length int) string {
	text := make([]rune, length)
	for i := range text {
		text[i] = 0x4e00 + rune(i*37%4000)
	}
	return string(text)
}

func TestStreamWhoseUsageProvesTruncationEndsWithAnError(t *testing.T) {
	for name, events := range countingStreams {
		for language, text := range map[string]string{"English": long(1, 4*4400), "Chinese": chinese(7000)} {
			viaHTTPAndPicker(t, name+" in "+language, func(f *rig) {
				s, api := f.addConfirmedServer("a", 4096), streamAPIs[name]
				s.answer(api.sends(events.opening+api.token+fmt.Sprintf(events.ending, 4000), nil))
				if r := f.ask(api.path, api.body(text)); r.status != 200 || r.err != nil || strings.Contains(r.text, events.errorEvent) {
					f.Errorf("a prompt that fits: %v", r)
				}
				s.answer(api.sends(events.opening+api.token+fmt.Sprintf(events.ending, 1500), nil))
				r := f.ask(api.path, api.body("Again: "+text))
				before, after, _ := strings.Cut(r.text, events.errorEvent)
				if before != events.opening+api.token || !strings.Contains(after, "prompt is too long") || strings.Contains(after, "[DONE]") {
					f.Errorf("a truncated prompt: %v", r)
				}
				f.want(f.ask(api.path, api.body("Again: "+text)), 400, "prompt is too long")
				if f.breakerOpened() {
					f.Error("the breaker has opened")
				}
			})
		}
	}
}

func TestChinesePromptThatFitsNowhereReachesNoServer(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *rig) {
		s := f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, chat(chinese(13_000))), 400, "context_length_exceeded")
		s.wantAnswers(f, 0)
	})
}

func TestEmbeddingOfATruncatedInputIsWithheld(t *testing.T) {
	// The vector is longer than the part of an embedding response that the gateway usually buffers.
	counts := func(tokens int) http.HandlerFunc {
		return answersJSON(fmt.Sprintf(`{"data":[{"embedding":[%s0]}],"usage":{"prompt_tokens":%d}}`, strings.Repeat("0.0123456789,", 4096), tokens))
	}
	ids := func(count int) []int { return slices.Repeat([]int{15339}, count) }
	for name, c := range map[string]struct {
		path          string
		input         any
		counted, want int
	}{
		"truncated to the batch size":     {"/v1/embeddings", long(1, 16_000), 2048, 400},
		"read whole":                      {"/v1/embeddings", long(1, 16_000), 4000, 200},
		"exactly the batch size":          {"/v1/embeddings", long(1, 8192), 2048, 400},
		"words that the model lacks":      {"/v1/embeddings", strings.Repeat(strings.Repeat("กข", 100)+" ", 30), 32, 200},
		"Korean with few different words": {"/v1/embeddings", strings.Repeat("우리는 학교에서 공부를 합니다 ", 1250), 2048, 400},
		"token IDs":                       {"/v1/embeddings", ids(2100), 2048, 400},
		"token IDs read whole":            {"/v1/embeddings", ids(2100), 2100, 200},
		"lists of token IDs":              {"/v1/embeddings", [][]int{ids(3000), ids(10)}, 2058, 400},
		"lists of token IDs read whole":   {"/v1/embeddings", [][]int{ids(2000), ids(2000)}, 3996, 200},
		"Ollama's API allows truncation":  {"/api/embed", long(1, 16_000), 2048, 200},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			f.addConfirmedServer("a", 8192).answer(counts(c.counted))
			input, _ := json.Marshal(c.input)
			r := f.ask(c.path, fmt.Sprintf(`{"model":"m","input":%s}`, input))
			if r.status != c.want || r.err != nil || c.want == 400 && !strings.Contains(r.text, "num_batch") {
				f.Errorf("%.300v", r)
			}
		})
	}
}

// embedsUpTo reads at most limit tokens of each input, and counts a word or a token ID as a token.
func embedsUpTo(limit int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var asked struct{ Input json.RawMessage }
		json.NewDecoder(r.Body).Decode(&asked)
		inputs := []json.RawMessage{asked.Input}
		if start := string(asked.Input[:2]); start == `["` || start == "[[" {
			inputs = nil
			json.Unmarshal(asked.Input, &inputs)
		}
		tokens := 0
		for _, input := range inputs {
			tokens += min(len(strings.FieldsFunc(string(input), func(c rune) bool { return c == ' ' || c == ',' })), limit)
		}
		answersJSON(fmt.Sprintf(`{"data":[{"embedding":[0]}],"usage":{"prompt_tokens":%d}}`, tokens))(w, r)
	}
}

func TestEachLongInputOfABatchIsCheckedForTruncation(t *testing.T) {
	words := func(count int) string { return strings.Repeat("ab ", count-1) + "ab" }
	for name, c := range map[string]struct {
		input                 any
		limit, want, requests int
	}{
		"one long text among many":     {append(slices.Repeat([]string{words(300)}, 30), words(2100)), 2048, 400, 3},
		"one long list of token IDs":   {[][]int{make([]int, 5), make([]int, 2060)}, 2046, 400, 3},
		"a larger batch size":          {[]string{words(9), words(4100)}, 4096, 400, 3},
		"a long text that fits":        {[]string{words(9), words(3000)}, 4096, 200, 2},
		"a text of a round length":     {[]string{words(9), words(2048)}, 4096, 200, 3},
		"short texts need no checking": {slices.Repeat([]string{words(900)}, 30), 2048, 200, 1},
	} {
		viaHTTPAndPicker(t, name, func(f *rig) {
			s := f.addConfirmedServer("a", 8192)
			s.answer(embedsUpTo(c.limit))
			input, _ := json.Marshal(c.input)
			before := s.served.Load()
			r := f.ask("/v1/embeddings", fmt.Sprintf(`{"model":"m","input":%s}`, input))
			if requests := s.served.Load() - before; r.status != c.want || r.err != nil || requests > int64(c.requests) {
				f.Errorf("after %d requests to the engine: %.300v", requests, r)
			}
		})
	}
}

func TestGrowingChatIsRefusedAtItsFirstTurnThatDoesNotFit(t *testing.T) {
	inVirtualFleet(t, "streams", func(f *rig) {
		s := f.addConfirmedServer("a", 4096)
		history := []string{long(0, 2200)}
		for turn := range 6 { // up to 3,850 tokens
			history = append(history, "ok", long(1+turn, 2200))
			f.want(f.ask(chatPath, withMembers(chat(history...), asStream)), 200)
		}
		f.want(f.ask(chatPath, withMembers(chat(append(history, "ok", long(9, 2200))...), asStream)), 400)
		s.wantAnswers(f, 6)
	})
}

func TestContextOfAnMLXModelIsOnlyAdvice(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *rig) {
		e := f.start("mac", chatAnswer)
		e.route("/v1/models", answersJSON(`{"data":[{"id":"m:latest","owned_by":"library"}]}`))
		e.route("/api/ps", answersJSON(`{"models":[{"name":"m:latest","details":{"format":"safetensors"},"context_length":4096}]}`))
		f.register(backend.Config{ID: "mac"})
		for i := range 3 {
			f.want(f.ask(chatPath, chat(aboutDocument(i, 10_000)...)), 200)
		}
	})
}

func TestPromptThatFitsNowhereDoesNotWaitInTheQueue(t *testing.T) {
	inVirtualFleet(t, "one slot", func(f *rig) {
		f.addLimited("a", "m", 4096).answer(func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(10 * time.Second)
			chatAnswer(w, r)
		})
		running := f.begin(chatPath, chat("hi"))
		time.Sleep(time.Second)
		began := time.Now()
		f.want(f.ask(chatPath, chat(long(1, 40_000))), 400, "context_length_exceeded")
		if waited := time.Since(began); waited > time.Second {
			f.Errorf("it has waited for %v", waited)
		}
		f.want(f.ask(chatPath, withMembers(chat(long(1, 40_000)), `"truncate_prompt_tokens":100`)), 200)
		f.want(<-running, 200)
	}, withQueue(1))
}

// takesUpTo rejects a request with more than the given number of tokens, at four bytes per token.
func takesUpTo(tokens int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); len(body)/4 > tokens {
			answers(400, "application/json", `{"object":"error","message":"The prompt's length should not exceed max_num_tokens"}`)(w, r)
			return
		}
		delayed(time.Second, chatAnswer)(w, r)
	}
}

func (f *rig) askChatsOf(n, bytes int) (failed int) {
	return f.flood(n, 1100*time.Millisecond, "fine", func(i int) <-chan reply { return f.begin(chatPath, chat(long(bytes+i, bytes))) })
}

func TestLengthErrorIsRetriedIfTheListedContextDoesNotExplainIt(t *testing.T) {
	const unlisted = `{"id":"m"}`
	for name, c := range map[string]struct{ short, long string }{
		"neither":                  {unlisted, unlisted},
		"the short lists too much": {`{"id":"m","max_model_len":20000}`, `{"id":"m","max_model_len":20000}`},
		"only the long":            {unlisted, `{"id":"m","max_model_len":20000}`},
		"only the short":           {`{"id":"m","max_model_len":1000}`, unlisted},
	} {
		inVirtualFleet(t, name, func(f *rig) {
			var short []*virtualEngine
			for i := range 4 {
				short = append(short, f.addListing(fmt.Sprint("short", i), c.short, takesUpTo(1000)))
			}
			f.addListing("long", c.long, takesUpTo(20_000))
			served := func() (n int64) {
				for _, e := range short {
					n += e.served.Swap(0)
				}
				return n
			}
			if failed, refused := f.askChatsOf(40, 16_000), served(); failed > 0 || refused > 8 {
				f.Errorf("%d of 40 long prompts failed, and the short engines got %d", failed, refused)
			}
			if failed := f.askChatsOf(20, 400); failed > 0 || served() == 0 {
				f.Error("short prompts avoid the short engines too")
			}
			f.want(f.ask(chatPath, chat(long(0, 100_000))), 400, "max_num_tokens")
		})
	}
}

func TestPromptThatFitsNowhereTriesFewEnginesAndLeavesAllInUse(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		var attempts atomic.Int64
		for i := range 20 {
			f.add(fmt.Sprint("e", i), func(w http.ResponseWriter, r *http.Request) {
				attempts.Add(1)
				takesUpTo(1000)(w, r)
			})
		}
		f.want(f.ask(chatPath, chat(long(0, 16_000))), 400, "max_num_tokens")
		if attempts.Load() != 8 || f.pool.MayHaveAvoided() {
			f.Errorf("%d attempts; some engines are avoided: %t", attempts.Load(), f.pool.MayHaveAvoided())
		}
	})
}

func TestLongPromptFindsTheOneLongEngineAmongMany(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		for i := range 40 {
			f.add(fmt.Sprint("short", i), takesUpTo(1000))
		}
		f.add("long", takesUpTo(20_000))
		// Each failed prompt has discovered at least seven more engines with a short context.
		if failed := f.askChatsOf(40, 16_000); failed > 40/7 {
			f.Errorf("%d of 40 failed, although refusals are remembered", failed)
		}
	})
}

func TestSGLangsContextIsLimitedByItsKVPool(t *testing.T) {
	for pool, want := range map[int]int64{0: 131_072, 16_000: 16_000, 131_071: 131_072, 131_072: 131_072} {
		inVirtualFleet(t, fmt.Sprint(pool), func(f *rig) {
			e := f.start("a", chatAnswer)
			e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"sglang","max_model_len":131072}]}`))
			e.route("/server_info", answersJSON(fmt.Sprintf(`{"dp_size":1,"allow_auto_truncate":true,"max_req_len":%d}`, pool)))
			f.register(backend.Config{ID: "a"})
			if got := f.pool.Get("a").Contexts.Length("m"); got != want {
				f.Errorf("a context of %d, want %d", got, want)
			}
			f.want(f.ask(chatPath, chat(long(0, 160_000))), map[bool]int{true: 400, false: 200}[want == 16_000])
		})
	}
}

func TestModelStaysWhereItHasLastRunUnlessThatIsBusy(t *testing.T) {
	inVirtualFleet(t, "", func(f *rig) {
		var loads atomic.Int64
		var hosts []*virtualEngine
		for _, id := range []string{"a", "b"} {
			var loaded atomic.Value
			hosts = append(hosts, f.addListing(id, `{"id":"coder"},{"id":"writer"}`, func(w http.ResponseWriter, r *http.Request) {
				var request struct{ Model string }
				_ = json.NewDecoder(r.Body).Decode(&request)
				if loaded.Swap(request.Model) != request.Model {
					loads.Add(1)
				}
				delayed(time.Second, answersJSON(saying("fine")))(w, r)
			}))
		}
		for i := range 60 {
			f.want(f.ask(chatPath, chatFor([]string{"coder", "writer", "writer"}[i%3], i)), 200)
		}
		if loads.Load() != 2 {
			f.Errorf("%d loads, want one for each model", loads.Load())
		}
		before := hosts[0].served.Load()
		f.flood(20, 0, "fine", func(i int) <-chan reply { return f.begin(chatPath, chatFor("coder", 100+i)) })
		if share := hosts[0].served.Load() - before; share < 7 || share > 13 {
			f.Errorf("one host got %d of a burst of 20", share)
		}
	})
}
