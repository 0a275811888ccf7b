package proxy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/request/stored"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

const usageEvent = `data: {"choices":[],"usage":{"prompt_tokens":700,"completion_tokens":9}}` + "\n\n"

// countsIfAsked streams a chat, and includes usage only on request, as vLLM does by default. It
// stores the request body in got.
func countsIfAsked(got *atomic.Value) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got.Store(string(body))
		stream := chatEnd("stop")
		if strings.Contains(string(body), `"include_usage":true`) {
			stream = strings.Replace(stream, "data: [DONE]", usageEvent+"data: [DONE]", 1)
		}
		streamAPIs["chat"].sends(stream, nil)(w, r)
	}
}

func withLocalLimiter(c *rigConfig) {
	began := time.Now()
	c.Limiter = tenant.NewLimiter(tenant.NewLocal(func() time.Duration { return time.Since(began) }), nil)
}

func TestGatewayAsksKnownEnginesForUsageAndHidesIt(t *testing.T) {
	const asks = `,"stream_options":{"include_usage":true}`
	body := func(options string) string {
		return strings.TrimSuffix(streamAPIs["chat"].body("hi"), "}") + options + "}\n"
	}
	for name, c := range map[string]struct {
		owner, sent, want string
		off               bool
	}{
		"vLLM":              {owner: "vllm", want: asks},
		"SGLang":            {owner: "sglang", sent: `,"stream_options":null`, want: asks},
		"other options":     {owner: "vllm", sent: `,"stream_options":{"a":1, "include_usage":false},"n":1`, want: `,"stream_options":{"a":1,"include_usage":true},"n":1`},
		"the client asks":   {owner: "vllm", sent: asks, want: asks},
		"odd options":       {owner: "vllm", sent: `,"stream_options":7`, want: `,"stream_options":7`},
		"dormant counts":    {owner: "vllm", sent: `,"stream_options":{"continuous_usage_stats":true}`, want: `,"stream_options":{"continuous_usage_stats":true}`},
		"an unknown engine": {owner: "acme"},
		"switched off":      {owner: "vllm", off: true},
	} {
		var last lastRecord
		viaHTTPAndPicker(t, name, func(f *rig) {
			var got atomic.Value
			f.addListing("a", cardOwnedBy(c.owner), countsIfAsked(&got))
			r := f.ask(chatPath, body(c.sent))
			if got.Load() != body(c.want) || (r.text == chatEnd("stop")) == (c.sent == asks) {
				f.Errorf("the engine got %s, and the client %v", got.Load(), r)
			}
			exact := strings.Contains(c.want, "include_usage")
			if record := last.Load(); (record.Tokens() == 709) != exact || record.PromptEstimated == exact || record.OutputEstimated == exact {
				f.Errorf("recorded %+v", record)
			}
		}, last.option(), with(func(cfg *rigConfig) { cfg.KeepStreamOptions = c.off }))
	}
}

func TestRetryRequestsUsageDependingOnItsOwnEngine(t *testing.T) {
	for _, c := range []struct{ first, second, model string }{{"vllm", "acme", "m"}, {"acme", "vllm", "m"}, {"vllm", "vllm", "m"}, {"vllm", "vllm", "spare"}} {
		inVirtualFleet(t, fmt.Sprint(c), func(f *rig) {
			var got atomic.Value
			f.addListing("a", cardOwnedBy(c.first), delayed(time.Second, status(503)))
			time.Sleep(5 * time.Second)
			const body = `{"stream_options":%s,"model":%q,"stream":true,"messages":[]}`
			done := f.begin(chatPath, fmt.Sprintf(body, "null", "famous"))
			f.addListing("b", fmt.Sprintf(`{"id":%q,"owned_by":%q}`, c.model, c.second), countsIfAsked(&got))
			want := fmt.Sprintf(body, map[string]string{"vllm": `{"include_usage":true}`, "acme": "null"}[c.second], c.model)
			if r := <-done; r.text != chatEnd("stop") || got.Load() != want {
				f.Errorf("the engine got %s, and the client %v", got.Load(), r)
			}
		}, with(func(c *rigConfig) {
			c.Aliases = map[string]string{"famous": "m"}
			c.Fallbacks = map[string][]string{"m": {"spare"}}
		}))
	}
}

func TestMissingCountIsAMissOnlyAtAnEngineThatHasReportedOne(t *testing.T) {
	var last lastRecord
	inVirtualFleet(t, "", func(f *rig) {
		e := f.add("a", chatAnswer)
		for i, details := range []string{"null", `{"cached_tokens":8}`, "null"} {
			e.answer(answersJSON(`{"usage":{"prompt_tokens":10,"prompt_tokens_details":` + details + `}}`))
			f.ask(chatPath, chat("hi"))
			if got, want := last.Load().CachedTokens, []int64{-1, 8, 0}[i]; got != want {
				f.Errorf("answer %d has %d cached tokens, want %d", i, got, want)
			}
		}
	}, last.option())
}

func TestStoredResponseIsCountedOnce(t *testing.T) {
	const whole = `{"id":"resp_1","status":"completed","usage":{"input_tokens":10,"output_tokens":500}}`
	for background, first := range map[string]string{"false": whole, "true": `{"id":"resp_1","status":"queued"}`} {
		var last lastRecord
		inVirtualFleet(t, "background "+background, func(f *rig) {
			f.add("a", answersJSON(first)).route("/v1/responses/resp_1", answersJSON(whole))
			f.want(f.ask("/v1/responses", `{"model":"m","input":"hi","background":`+background+`}`), 200)
			tokens := last.Load().Tokens()
			for range 3 {
				f.want(f.request(http.MethodGet, "http://gateway/v1/responses/resp_1", ""), 200)
				time.Sleep(time.Second)
				r := last.Load()
				tokens += r.Tokens()
				if r.Tokens() > 0 && r.Model != "m" {
					f.Errorf("%d tokens are billed to the model %q", r.Tokens(), r.Model)
				}
			}
			if tokens <= 500 || tokens > 520 {
				f.Errorf("%d tokens, want 500 and the prompt", tokens)
			}
		}, last.option())
	}
}

func TestConcurrentCachedTurnsAreChargedAtTheCachedTokenWeight(t *testing.T) {
	for _, c := range []struct {
		weight  float64
		details string
		refused int
	}{{.05, `{"cached_tokens":9900}`, 0}, {.05, "null", 0}, {1, `{"cached_tokens":9900}`, 14}, {.05, `{"cached_tokens":0}`, 8}} {
		agent := tenant.Tenant{Name: "agent", Limits: quota.Limit{Tokens: 7, Burst: time.Hour}, CachedTokenWeights: map[string]float64{"": c.weight}}
		inVirtualFleet(t, fmt.Sprint(c), func(f *rig) {
			f.add("a", delayed(time.Second, answersJSON(`{"usage":{"prompt_tokens":10000,"prompt_tokens_details":`+c.details+`}}`)))
			turn := func(int) <-chan reply { return f.begin(chatPath, chat(long(1, 40_000)), "Authorization", "agent") }
			refused := 0
			for _, atOnce := range []int{1, 8, 8} {
				refused += f.flood(atOnce, 0, "usage", turn)
				time.Sleep(time.Second)
			}
			if refused != c.refused {
				f.Errorf("%d of 17 turns are refused, want %d", refused, c.refused)
			}
		}, with(withLocalLimiter), withRoster(agent))
	}
}

func TestNamesOfOneModelShareLimitsAndCachesButNotPermissions(t *testing.T) {
	one := quota.Limit{Concurrent: 1}
	roster := withRoster(
		tenant.Tenant{Name: "limited", PerModel: map[string]quota.Limit{"second": one}},
		tenant.Tenant{Name: "both", PerModel: map[string]quota.Limit{"m": {Concurrent: 9}, "second": one}},
		tenant.Tenant{Name: "listed", Models: []string{"m"}},
	)
	inVirtualFleet(t, "", func(f *rig) {
		f.addListing("a", `{"id":"m","root":"/x"},{"id":"second","root":"/x"},{"id":"lora","root":"/x","parent":"m"}`, delayed(time.Second, answersJSON(saying(""))))
		ask := func(key, model string) <-chan reply {
			return f.begin(chatPath, strings.Replace(chat(long(1, 8000)), `"m"`, `"`+model+`"`, 1), "Authorization", key)
		}
		f.want(<-ask("listed", "second"), 403)
		f.want(<-ask("listed", "m"), 200)
		second, adapter, own := ask("limited", "second"), ask("limited", "lora"), ask("both", "second")
		f.want(<-ask("limited", "m"), 429)
		f.want(<-ask("both", "second"), 429)
		for done, want := range map[<-chan reply]string{second: "hit", adapter: "miss", own: "hit"} {
			if r := <-done; r.header.Get("X-Kvca-Reason") != want {
				f.Errorf("%v with %v, want a %s", r, r.header, want)
			}
		}
	}, with(withLocalLimiter), roster, with(func(c *rigConfig) { c.ShareCaches = true }))
}

func TestEngineThatRejectsIncludeUsageGetsTheOriginalBody(t *testing.T) {
	inVirtualFleet(t, "400", func(f *rig) {
		api := streamAPIs["chat"]
		e := f.addListing("a", cardOwnedBy("vllm"), func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "stream_options") {
				answers(400, "application/json", `{"error":{"message":"stream_options: extra inputs are not permitted"}}`)(w, r)
				return
			}
			api.sends(chatEnd("stop"), nil)(w, r)
		})
		f.want(f.ask(chatPath, api.body("hi")), 200, "[DONE]")
		f.want(f.ask(chatPath, withMembers(api.body("hi"), `"stream_options":{}`)), 400, "stream_options")
		if n := e.served.Load(); n != 4 {
			f.Errorf("%d attempts for two requests, want 4", n)
		}
	})
}

func TestLlamaCppsChoicesAreAddedUp(t *testing.T) {
	timings := func(prompt, output int) string {
		return fmt.Sprintf(`,"timings":{"cache_n":2,"prompt_n":%d,"predicted_n":%d}`, prompt-2, output)
	}
	usage := func(prompt, output int) string {
		return fmt.Sprintf(`,"usage":{"completion_tokens":%d,"prompt_tokens":%d}`, output, prompt) + timings(prompt, output)
	}
	event := func(index int, reason, counts string) string {
		return fmt.Sprintf(`data: {"choices":[{"finish_reason":%s,"index":%d,"text":"x"}]%s}`+"\n\n", reason, index, counts)
	}
	end := func(index int, counts string) string { return event(index, `"length"`, counts) }
	endThenUsage := func(index int, counts string) string {
		return end(index, "") + `data: {"choices":[]` + counts + "}\n\n"
	}
	const twoChoices = `"prompt":"a","n":2`
	for name, c := range map[string]struct {
		request, answer string
		prompt, output  int64
		estimated       bool
	}{
		"timings":            {twoChoices, end(1, timings(30, 5)) + end(0, timings(30, 7)), 30, 12, false},
		"timings each token": {twoChoices, event(0, "null", timings(30, 6)) + end(1, timings(30, 5)) + end(0, timings(30, 7)), 30, 12, false},
		"usage events":       {twoChoices, endThenUsage(1, usage(30, 5)) + endThenUsage(0, usage(30, 7)), 30, 12, false},
		"two prompts":        {`"prompt":["a","b"]`, end(0, usage(30, 5)) + end(1, usage(40, 7)), 70, 12, false},
		"unstreamed":         {twoChoices, `{"choices":[{"text":"x"},{"text":"y"}]` + usage(30, 5) + "}", 30, 10, true},
	} {
		var last lastRecord
		inVirtualFleet(t, name, func(f *rig) {
			answer, streams := answers(200, "application/json", c.answer), strings.HasPrefix(c.answer, "data:")
			if streams {
				answer = streamAPIs["chat"].sends(c.answer+"data: [DONE]\n\n", nil)
			}
			f.addListing("a", cardOwnedBy("llamacpp"), answer)
			f.want(f.ask("/v1/completions", fmt.Sprintf(`{"model":"m","stream":%t,%s}`, streams, c.request)), 200)
			if r := last.Load(); r.PromptTokens != c.prompt || r.OutputTokens != c.output || r.OutputEstimated != c.estimated || r.PromptEstimated {
				f.Errorf("%d + %d tokens, estimated: %t and %t", r.PromptTokens, r.OutputTokens, r.PromptEstimated, r.OutputEstimated)
			}
		}, last.option())
	}
}

func TestTheBillHasAllTokensThatTheBackendReports(t *testing.T) {
	const iterations = `"iterations":[{"type":"compaction","input_tokens":9000,"cache_read_input_tokens":500,"output_tokens":300},{"input_tokens":40,"output_tokens":7}]`
	for name, c := range map[string]struct {
		path, kind, body       string
		prompt, cached, output int64
	}{
		"reasoning only in the total": {chatPath, "application/json", `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":934}}`, 30, -1, 904},
		"the same in a stream":        {chatPath, eventStream, chunk + `data: {"choices":[],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":934}}` + "\n\ndata: [DONE]\n\n", 30, -1, 904},
		"a total that is too low":     {chatPath, "application/json", `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":30,"completion_tokens":4,"total_tokens":4}}`, 30, -1, 4},
		"a compaction":                {"/v1/messages", "application/json", `{"type":"message","stop_reason":"end_turn","usage":{"input_tokens":40,"output_tokens":7,` + iterations + `}}`, 9540, 500, 307},
		"a compaction in a stream": {"/v1/messages", eventStream, `data: {"type":"message_start","message":{"usage":{"input_tokens":40}}}` + "\n\n" +
			`data: {"type":"message_delta","usage":{"output_tokens":7,` + iterations + "}}\n\n" + `data: {"type":"message_stop"}` + "\n\n", 9540, 500, 307},
	} {
		var last lastRecord
		viaHTTPAndPicker(t, name, func(f *rig) {
			f.add("e", answers(200, c.kind, c.body))
			f.want(f.ask(c.path, withMembers(chat("hi"), fmt.Sprintf(`"stream":%t`, c.kind == eventStream))), 200)
			if r := last.Load(); r.PromptTokens != c.prompt || r.CachedTokens != c.cached || r.OutputTokens != c.output || r.OutputEstimated {
				f.Errorf("billed %d prompt, %d cached and %d output tokens", r.PromptTokens, r.CachedTokens, r.OutputTokens)
			}
		}, last.option())
	}
}

func TestAudioIsBilledByItsDuration(t *testing.T) {
	for response, want := range map[string][2]int64{
		`{"text":"twelve bytes","usage":{"type":"duration","seconds":90}}`:                         {4500, 3},
		`{"duration":"90.0","text":"twelve bytes","segments":[{"text":"twelve bytes"}]}`:           {4500, 3},
		`{"text":"x","usage":{"prompt_audio_seconds":90,"prompt_tokens":7,"completion_tokens":2}}`: {7, 2},
	} {
		var last lastRecord
		inVirtualFleet(t, "transcription", func(f *rig) {
			f.add("e", answersJSON(response))
			for _, size := range []int{1000, 400_000} {
				form := "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + strings.Repeat("x", size) + "\r\n--b--\r\n"
				f.want(f.ask("/v1/audio/translations", form, "Content-Type", "multipart/form-data; boundary=b"), 200)
				if r := last.Load(); [2]int64{r.PromptTokens, r.OutputTokens} != want || r.Audio != 90*time.Second {
					f.Errorf("%s: billed %d and %d tokens for %v", response, r.PromptTokens, r.OutputTokens, r.Audio)
				}
			}
		}, last.option())
	}
}

func TestAudioIsBilledByItsFileHeaderIfTheResponseHasNoDuration(t *testing.T) {
	var last lastRecord
	inVirtualFleet(t, "plain text", func(f *rig) {
		f.add("e", answers(200, "text/plain", "a tone"))
		for _, name := range []string{"tone.wav", "tone.flac"} {
			recording, err := os.ReadFile("../internal/audio/testdata/" + name)
			f.must(err)
			form := "--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + string(recording) + "\r\n--b--\r\n"
			f.want(f.ask("/v1/audio/transcriptions", form, "Content-Type", "multipart/form-data; boundary=b"), 200)
			if r := last.Load(); r.PromptTokens != 100 || r.Audio != 2*time.Second {
				f.Errorf("%s: billed %d tokens for %v", name, r.PromptTokens, r.Audio)
			}
		}
	}, last.option())
}

// strictProvider streams a chat, with usage if the request has stream_options. While isStrict, it
// rejects that field without naming it.
func strictProvider(isStrict *atomic.Bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch isAsked := strings.Contains(string(body), `"include_usage":true`); {
		case isAsked && isStrict.Load():
			answers(422, "application/json", `{"error":{"message":"unknown field"}}`)(w, r)
		case isAsked:
			answers(200, eventStream, chunk+`data: {"choices":[],"usage":{"prompt_tokens":9,"completion_tokens":777}}`+"\n\ndata: [DONE]\n\n")(w, r)
		default:
			answers(200, eventStream, chunk+"data: [DONE]\n\n")(w, r)
		}
	}
}

func TestAProviderIsAskedForAStreamsUsageUnlessItRejectsThat(t *testing.T) {
	const stream = `{"model":"big","stream":true}`
	var last lastRecord
	inVirtualFleet(t, "provider", func(f *rig) {
		var isStrict atomic.Bool
		isStrict.Store(true)
		hosted := f.addProvider(backend.KindProvider, strictProvider(&isStrict))
		for range 3 {
			f.want(f.ask(chatPath, stream), 200)
		}
		if got := hosted.served.Load(); got != 4 {
			f.Errorf("a strict provider got %d requests for three streams", got)
		}
		isStrict.Store(false)
		time.Sleep(time.Hour)
		if r := f.ask(chatPath, stream); r.text != chunk+"data: [DONE]\n\n" || last.Load().OutputTokens != 777 {
			f.Errorf("%v, billed %d", r, last.Load().OutputTokens)
		}
		isStrict.Store(true) // from now on, the error is blamed on the request
		f.want(f.ask(chatPath, stream), 422)
	}, last.option())
}

func TestAProvidersModelsDifferInWhetherTheyTakeStreamOptions(t *testing.T) {
	for _, order := range [][]string{{"big", "big-next", "big"}, {"big-next", "big", "big-next"}} {
		var last lastRecord
		inVirtualFleet(t, order[0], func(f *rig) {
			var isStrict atomic.Bool
			f.addProvider(backend.KindProvider, strictProvider(&isStrict))
			for _, model := range order {
				isStrict.Store(model == "big")
				f.want(f.ask(chatPath, `{"model":"`+model+`","stream":true}`), 200)
				if billed := last.Load().OutputTokens; model != "big" && billed != 777 {
					f.Errorf("beside a strict model, %s is billed %d tokens", model, billed)
				}
			}
		}, last.option())
	}
}

func TestAResponseInAnUnreadableCodingIsInvalid(t *testing.T) {
	viaHTTPAndPicker(t, "zstd", func(f *rig) {
		f.add("e", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Encoding", "zstd")
			answersJSON("\x28\xb5\x2f\xfd packed")(w, r)
		})
		if r := f.ask(chatPath, chat("hi")); strings.Contains(r.text, "packed") || r.status != 502 && r.err == nil {
			f.Error(r)
		}
	})
}

func TestAStoredResponseIsRequestedUncompressed(t *testing.T) {
	inVirtualFleet(t, "poll", func(f *rig) {
		var in inbox
		f.add("e", in.serve)
		f.request(http.MethodGet, "http://gateway/v1/responses/resp_1", "", "Accept-Encoding", "gzip")
		if got := in.header.Get("Accept-Encoding"); got != "identity" {
			f.Errorf("the backend was offered %q, which hides a background response's usage", got)
		}
	})
}

// keepsResponse is a provider that stores one response under an ID of its own choice, and sends the
// response byte by byte.
func keepsResponse(id string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var asked struct {
			Previous string `json:"previous_response_id"`
			Stream   bool
		}
		json.NewDecoder(r.Body).Decode(&asked)
		text := fmt.Sprintf(`{"id":%q,"previous_response_id":%q,"status":"completed"}`, id, asked.Previous)
		switch {
		case asked.Previous != "" && asked.Previous != id, r.Method == http.MethodGet && r.URL.Path != "/v1/responses/"+id:
			status(400)(w, r)
			return
		case asked.Stream:
			text = delta + "event: response.completed\ndata: " + `{"type":"response.completed","response":` + text + "}\n\n"
		}
		for i := range len(text) {
			w.Write([]byte{text[i]})
			w.(http.Flusher).Flush()
			time.Sleep(time.Millisecond)
		}
	}
}

func TestAProvidersResponseKeepsItsOwnerAfterARestart(t *testing.T) {
	for _, id := range []string{"resp_68af40", "0f8fad5b-d9cb-469f-a165-70867728950e"} {
		var signed string
		inVirtualFleet(t, "before", func(f *rig) {
			f.addProvider(backend.KindProvider, keepsResponse(id))
			signed = strings.Trim(member(f.ask("/v1/responses", `{"model":"big"}`, "Authorization", "a").text, "id"), `"`)
		}, withSomeTenants(nil))
		viaHTTPAndPicker(t, "after", func(f *rig) {
			f.add("own", status(500))
			f.addProvider(backend.KindProvider, keepsResponse(id))
			goOn := func(tenant, id string) reply {
				return f.ask("/v1/responses", `{"model":"big","stream":true,"previous_response_id":"`+id+`"}`, "Authorization", tenant)
			}
			for _, guess := range []string{signed, id, stored.Sign(id, "b", "")} {
				f.want(goOn("b", guess), 404, "response_not_found")
			}
			f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+signed, "", "Authorization", "a"), 200, `{"id":"`+signed+`"`)
			f.want(goOn("a", signed), 200, `{"id":"`+signed+`","previous_response_id":"`+signed+`"`)
		}, withSomeTenants(nil))
	}
}

func TestATenantCannotSignForAProviderWithoutAKey(t *testing.T) {
	inVirtualFleet(t, "no key", func(f *rig) {
		f.start("hosted", keepsResponse("resp_1")).route("/v1/models", answersJSON(`{"data":[{"id":"big"}]}`))
		f.register(backend.Config{ID: "hosted", Kind: backend.KindProvider})
		signed := strings.Trim(member(f.ask("/v1/responses", `{"model":"big"}`, "Authorization", "a").text, "id"), `"`)
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+signed, "", "Authorization", "a"), 200)
		f.want(f.request(http.MethodGet, "http://gateway/v1/responses/"+stored.Sign("resp_1", "b", ""), "", "Authorization", "b"), 404)
	}, withSomeTenants(nil))
}

func TestAnOpenWebSocketKeepsToItsTokenLimit(t *testing.T) {
	for _, limit := range []quota.Limit{{Tokens: 100}, {Tokens: 100, Concurrent: 1}} {
		inVirtualFleet(t, "100 a second", func(f *rig) {
			question, answer := frame("go on"), frame(`{"usage":{"type":"duration","seconds":40}}`) // 2,000 tokens
			f.add("e", func(w http.ResponseWriter, _ *http.Request) {
				conn, rw, _ := w.(http.Hijacker).Hijack()
				defer conn.Close()
				io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				for _, err := rw.Discard(len(question)); err == nil; _, err = rw.Discard(len(question)) {
					io.WriteString(conn, answer)
				}
			})
			conn, err := f.dialFrom("client")(f.Context(), "", "gateway:80")
			f.must(err)
			fmt.Fprintf(conn, "GET /v1/realtime HTTP/1.1\r\nHost: x\r\nAuthorization: key\r\n%s\r\n", handshake)
			in, began := bufio.NewReader(conn), time.Now()
			_, err = http.ReadResponse(in, nil)
			f.must(err)
			for range 11 {
				io.WriteString(conn, question)
				_, err = in.Discard(len(answer))
				f.must(err)
			}
			if took := time.Since(began); took < 180*time.Second || took > 210*time.Second {
				f.Errorf("20,000 tokens took %v, want about 200 s", took)
			}
			conn.Close()
			time.Sleep(time.Minute)
		}, with(withLocalLimiter), with(func(c *rigConfig) { c.Tenants = people{"key": {Name: "acme", Limits: limit}} }))
	}
}
