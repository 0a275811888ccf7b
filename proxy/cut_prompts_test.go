package proxy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// addConfirmedServer adds a cuttingServer that has answered a request with its default context. Other servers must be drained.
func (f *virtualFleet) addConfirmedServer(id string, tokens int) *cuttingServer {
	s := f.addCuttingServer(id, tokens, tokens)
	f.askOllama(chatPath, 0, "hi")
	time.Sleep(time.Second)
	s.with(func() { s.answers = 0 })
	return s
}

func (s *cuttingServer) wantAnswers(f *virtualFleet, want int) {
	f.Helper()
	if answers, _, _ := s.counts(); answers != want {
		f.Errorf("%s has got %d requests, want %d", s.id, answers, want)
	}
}

const asStream = `"stream":true`

func TestPromptThatEveryServerWouldCutGets400(t *testing.T) {
	atBothDoors(t, "loaded", func(f *virtualFleet) {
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

func TestPromptIsCutWhereThatIsAskedFor(t *testing.T) {
	document := chat(aboutDocument(1, 10_000)...)
	inVirtualFleet(t, "by the client", func(f *virtualFleet) {
		f.addConfirmedServer("a", 4096)
		f.askOllama(ollamaChatPath, 0, aboutDocument(1, 10_000)...)
		f.want(f.ask(chatPath, withMembers(document, `"truncate_prompt_tokens":-1`)), 200)
		f.want(f.ask(chatPath, withMembers(document, `"truncation":"auto"`)), 200)
	})
	inVirtualFleet(t, "by the operator", func(f *virtualFleet) {
		f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, document), 200)
	}, with(func(c *rigConfig) { c.CutPrompts = true }))
}

func TestLongBodyWithAShortPromptIsServed(t *testing.T) {
	inVirtualFleet(t, "4,096 tokens", func(f *virtualFleet) {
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

func TestCuttingServerIsNoLastResort(t *testing.T) {
	document := chat(aboutDocument(1, 10_000)...)
	atBothDoors(t, "the longer server is drained", func(f *virtualFleet) {
		short := f.addConfirmedServer("short", 4096)
		f.addCuttingServer("long", 32768, 32768)
		f.must(f.pool.Drain("long"))
		f.want(f.ask(chatPath, document), 503, "enough context")
		short.wantAnswers(f, 0)
	})
	inVirtualFleet(t, "the longer server fails", func(f *virtualFleet) {
		short := f.addConfirmedServer("short", 4096)
		f.addCuttingServer("long", 32768, 32768).answer(status(503))
		f.want(f.ask(chatPath, document), 503)
		short.wantAnswers(f, 0)
	})
	inVirtualFleet(t, "a fallback has a longer context", func(f *virtualFleet) {
		short := f.addConfirmedServer("short", 4096)
		f.want(f.ask(chatPath, document), 400)
		f.addLimited("spare", "small", 16384)
		f.want(f.ask(chatPath, document), 200)
		f.want(f.ask(chatPath, chat(aboutDocument(2, 40_000)...)), 400, "--cut-prompts")
		f.must(f.pool.Drain("spare"))
		f.want(f.ask(chatPath, document), 503, "enough context")
		f.must(f.pool.Undrain("spare"))
		f.addLimited("refuses", "m:latest", 4096) // the model can answer, and its answer is a refusal
		f.want(f.ask(chatPath, document), 400)
		short.wantAnswers(f, 0)
	}, with(func(c *rigConfig) { c.Fallbacks = map[string][]string{"m:latest": {"small"}} }))
}

func TestContextOfAColdModelIsReadBeforeTheFirstOutput(t *testing.T) {
	inVirtualFleet(t, "a stream", func(f *virtualFleet) {
		s := f.addCuttingServer("a", 4096, 0)
		document := withMembers(chat(aboutDocument(1, 10_000)...), asStream)
		f.want(f.ask(chatPath, document), 400, "context_length_exceeded")
		f.want(f.ask(chatPath, document), 400)
		s.wantAnswers(f, 1)

		s.with(func() { s.byDefault, s.loaded = 32768, 0 }) // a restart, as the refusal advises
		time.Sleep(10 * time.Second)
		f.want(f.ask(chatPath, document), 200)
	})
}

func TestAnswerWhoseUsageProvesACutIsWithheld(t *testing.T) {
	document := chat(aboutDocument(1, 4400)...) // too near the context to tell beforehand
	inVirtualFleet(t, "whole", func(f *virtualFleet) {
		s := f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, document), 400, "context_length_exceeded")
		f.want(f.ask(chatPath, document), 400)
		s.wantAnswers(f, 1)
	})
	inVirtualFleet(t, "a short stream that arrives at once", func(f *virtualFleet) {
		f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, withMembers(document, asStream)), 400, "context_length_exceeded")
	})
	inVirtualFleet(t, "with an image", func(f *virtualFleet) {
		f.addConfirmedServer("a", 4096).answer(answersJSON(`{"choices":[{"text":"ok"}],"usage":{"prompt_tokens":600,"completion_tokens":1}}`))
		withImage := func(tokens int) string {
			return fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":[{"type":"text","text":%q},`+
				`{"type":"image_url","image_url":{"url":"data:image/png;base64,%s"}}]}]}`, long(1, 4*tokens), strings.Repeat("AbCd", 50_000))
		}
		f.want(f.ask(chatPath, withImage(500)), 200)
		f.want(f.ask(chatPath, withImage(4400)), 400, "context_length_exceeded")
	})
}

// countingStreams has the last events of each API's stream, for a count of prompt tokens. Ollama opens a message with an estimate.
var countingStreams = map[string]struct{ opening, ending, errorEvent string }{
	"chat": {"", `data: {"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":1}}` + "\n\ndata: [DONE]\n\n", `data: {"error"`},
	"messages": {
		"event: message_start\n" + `data: {"message":{"usage":{"input_tokens":1}}}` + "\n\n",
		"event: message_delta\n" + `data: {"delta":{"stop_reason":"end_turn"},"usage":{"input_tokens":%d,"output_tokens":1}}` + "\n\nevent: message_stop\ndata: {}\n\n", "event: error",
	},
	"responses": {"", "event: response.completed\n" + `data: {"response":{"usage":{"input_tokens":%d,"output_tokens":1}}}` + "\n\n", "event: response.failed"},
}

// chinese returns so many varied characters.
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
			atBothDoors(t, name+" in "+language, func(f *virtualFleet) {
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
	inVirtualFleet(t, "4,096 tokens", func(f *virtualFleet) {
		s := f.addConfirmedServer("a", 4096)
		f.want(f.ask(chatPath, chat(chinese(13_000))), 400, "context_length_exceeded")
		s.wantAnswers(f, 0)
	})
}

func TestEmbeddingOfATruncatedInputIsWithheld(t *testing.T) {
	counts := func(tokens int) http.HandlerFunc { // the vector is longer than what is held back of other embeddings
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
		atBothDoors(t, name, func(f *virtualFleet) {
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
	inVirtualFleet(t, "streams", func(f *virtualFleet) {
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
	inVirtualFleet(t, "4,096 tokens", func(f *virtualFleet) {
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
	inVirtualFleet(t, "one slot", func(f *virtualFleet) {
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
