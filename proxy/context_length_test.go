package proxy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/status/finding"
)

// cuttingServer is an Ollama with the model m, whose tokens have four bytes. It loads the model again for another num_ctx, drops the
// oldest messages of a prompt that exceeds its context, and counts only the tokens that it has kept.
type cuttingServer struct {
	*virtualEngine
	mu                           sync.Mutex
	byDefault, loaded, trainedOn int
	loads, cuts, answers         int
	lastPrompt                   string
}

// addCuttingServer adds a server with a default context, and the model loaded with another or the same one; 0 for not at all.
func (f *virtualFleet) addCuttingServer(id string, byDefault, loaded int) *cuttingServer {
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
func (f *virtualFleet) askOllama(path string, numCtx int, messages ...string) reply {
	f.Helper()
	members := `{"stream":false,`
	if numCtx > 0 {
		members += fmt.Sprintf(`"options":{"num_ctx":%d},`, numCtx)
	}
	r := f.ask(path, members+chat(messages...)[1:])
	f.want(r, 200)
	return r
}

// aboutDocument is a chat about a text of so many tokens.
func aboutDocument(seed, tokens int) []string {
	return []string{long(seed, 4*tokens), "I have read it.", "Sum it up."}
}

const ollamaChatPath = "/api/chat"

func TestPromptsAvoidAServerThatWouldCutThem(t *testing.T) {
	for _, path := range []string{chatPath, ollamaChatPath} {
		atBothDoors(t, path, func(f *virtualFleet) {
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
			// Its cache is full sooner, so it gets 17 on average, with a deviation of 2.
			if answers, _, _ := short.counts(); answers < 7 || answers > 30 {
				f.Errorf("the short server got %d of 60 short prompts, want 7 to 30", answers)
			}
		})
	}
}

func TestGrowingChatMovesBeforeItIsCut(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *virtualFleet) {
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
	inVirtualFleet(t, "both cold", func(f *virtualFleet) {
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
	inVirtualFleet(t, "a long num_ctx fits the short server", func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
	inVirtualFleet(t, "a short server is loaded with a long context", func(f *virtualFleet) {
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

func TestCutPromptsAreAFindingAndNoEviction(t *testing.T) {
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

// limitedTo answers as vLLM does with a context of so many tokens, each of four bytes.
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
func (f *virtualFleet) addLimited(id, model string, tokens int) *virtualEngine {
	return f.addListing(id, fmt.Sprintf(`{"id":%q,"max_model_len":%d}`, model, tokens), limitedTo(tokens))
}

func TestRefusalIsPreferredToACut(t *testing.T) {
	inVirtualFleet(t, "vLLM beside Ollama", func(f *virtualFleet) {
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

func TestOtherEnginesThatCutAreAvoidedToo(t *testing.T) {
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
		inVirtualFleet(t, owner, func(f *virtualFleet) {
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

func TestPromptIsNotCalledTooLongWhileTheLongerBackendIsAway(t *testing.T) {
	inVirtualFleet(t, "drained", func(f *virtualFleet) {
		f.addLimited("short", "m", 4096)
		f.addLimited("long", "m", 16384)
		f.must(f.pool.Drain("long"))
		f.want(f.ask(chatPath, chat(long(1, 40_000))), 503, "enough context")
		f.want(f.ask(chatPath, chat(long(2, 400_000))), 400, "maximum context")
		f.addLimited("spare", "small", 16384)
		f.want(f.ask(chatPath, chat(long(3, 40_000))), 200)
	}, withFallback)
	inVirtualFleet(t, "full", func(f *virtualFleet) {
		f.addLimited("short", "m", 4096)
		f.addLimited("long", "m", 16384).answer(status(429))
		for i := range 10 {
			f.want(f.ask(chatPath, chat(long(i, 20_000))), 429)
		}
	})
}
