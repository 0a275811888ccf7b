package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/tenant"
	"kvca/state/quota"
)

const usageEvent = `data: {"choices":[],"usage":{"prompt_tokens":700,"completion_tokens":9}}` + "\n\n"

// countsIfAsked streams a chat as vLLM does by default, and keeps the request's body.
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
		atBothDoors(t, name, func(f *virtualFleet) {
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

func TestRetryAsksForUsageByItsOwnEngine(t *testing.T) {
	for _, c := range []struct{ first, second, model string }{{"vllm", "acme", "m"}, {"acme", "vllm", "m"}, {"vllm", "vllm", "m"}, {"vllm", "vllm", "spare"}} {
		inVirtualFleet(t, fmt.Sprint(c), func(f *virtualFleet) {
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
	inVirtualFleet(t, "", func(f *virtualFleet) {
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
		inVirtualFleet(t, "background "+background, func(f *virtualFleet) {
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

func TestCachedTurnsAtOnceAreAdmittedByTheirWeight(t *testing.T) {
	for _, c := range []struct {
		weight  float64
		details string
		refused int
	}{{.05, `{"cached_tokens":9900}`, 0}, {.05, "null", 0}, {1, `{"cached_tokens":9900}`, 14}, {.05, `{"cached_tokens":0}`, 8}} {
		agent := tenant.Tenant{Name: "agent", Limits: quota.Limit{Tokens: 7, Burst: time.Hour}, CachedTokenWeights: map[string]float64{"": c.weight}}
		inVirtualFleet(t, fmt.Sprint(c), func(f *virtualFleet) {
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

func TestServedNamesShareLimitsAndCachesButNoRights(t *testing.T) {
	one := quota.Limit{Concurrent: 1}
	roster := withRoster(
		tenant.Tenant{Name: "limited", PerModel: map[string]quota.Limit{"second": one}},
		tenant.Tenant{Name: "both", PerModel: map[string]quota.Limit{"m": {Concurrent: 9}, "second": one}},
		tenant.Tenant{Name: "listed", Models: []string{"m"}},
	)
	inVirtualFleet(t, "", func(f *virtualFleet) {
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

func TestEngineThatRefusesTheQuestionForUsageGetsTheClientsBody(t *testing.T) {
	inVirtualFleet(t, "400", func(f *virtualFleet) {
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
		inVirtualFleet(t, name, func(f *virtualFleet) {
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
