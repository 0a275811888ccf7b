package proxy

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/intake"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

// repeatsRequest answers with the request's target, header and body.
func repeatsRequest(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	io.WriteString(w, saying(fmt.Sprintf("%s %v %.2000s %x", r.RequestURI, r.Header, body, sha256.Sum256(body))))
}

var withTenants = with(func(c *rigConfig) {
	quotas := newPurse()
	quotas.most["single"] = 1
	c.Limiter = tenant.NewLimiter(quotas, nil)
	c.Tenants = people{
		"salted-key": {Name: "salted", CacheSalt: "pepper"},
		"single":     {Name: "single", Limits: quota.Limit{Concurrent: 1}},
		"stranger":   {Name: "stranger", Models: []string{"else"}},
	}
})

var doorScenarios = []struct {
	name    string
	options []rigOption
	run     func(f *virtualFleet)
}{
	{"follow-ups stay", nil, func(f *virtualFleet) {
		for _, id := range []string{"a", "b", "c"} {
			f.add(id, chatAnswer)
		}
		for i := range 10 {
			first, next := f.ask(chatPath, chat(long(i, 4000))), f.ask(chatPath, chat(long(i, 4000), "yes", "go on"))
			if next.status != 200 || next.backend != first.backend || next.header.Get("X-Kvca-Matched-Blocks") == "0" {
				f.Errorf("after %v came %v", first, next)
			}
		}
	}},
	{"the gateway's own answers", nil, func(f *virtualFleet) {
		f.add("a", chatAnswer)
		f.want(f.request("GET", "http://gateway/v1/models", ""), 200, `"m"`)
		f.want(f.ask("/nowhere", "{}"), 404, "unknown_path")
		f.want(f.ask("/flush_cache", ""), 403, "operator_only")
		f.want(f.ask(chatPath, `{"model":"x"}`), 404, "model_not_found")
		f.want(f.ask("/v1/messages", `{"model":`), 400, `"type":"error"`)
	}},
	{"keys", []rigOption{withTenants}, func(f *virtualFleet) {
		f.add("a", repeatsRequest)
		f.want(f.ask(chatPath, chat("hi")), 401, "invalid_api_key")
		f.want(f.ask(chatPath, chat("hi"), "Authorization", "stranger"), 403, "model_not_allowed")
		if r := f.ask(chatPath, chat("hi"), "Authorization", "salted-key"); !r.has(200, "cache_salt") || r.has(200, "salted-key") {
			f.Errorf("the engine is to get the salt and no key: %v", r)
		}
	}},
	{"limits", []rigOption{withTenants}, func(f *virtualFleet) {
		f.add("a", delayed(time.Second, chatAnswer))
		first := f.begin(chatPath, chat("one"), "Authorization", "single")
		f.want(f.ask(chatPath, chat("two"), "Authorization", "single"), 429)
		f.want(<-first, 200)
		synctest.Wait()
		f.want(f.ask(chatPath, chat("three"), "Authorization", "single"), 200)
	}},
	{"queue", []rigOption{withQueue(1)}, func(f *virtualFleet) {
		f.add("a", delayed(time.Minute, chatAnswer))
		first := f.begin(chatPath, chat("one"))
		if r := f.ask(chatPath, chat("two")); r.status != 200 || r.took < 2*time.Minute {
			f.Errorf("the second request has not waited for the first: %v", r)
		}
		f.want(<-first, 200)
	}},
	{"the time per token goes by the engine's count", nil, func(f *virtualFleet) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 5 {
				io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":"a b"}}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(100 * time.Millisecond)
			}
			io.WriteString(w, `data: {"choices":[{"index":0,"finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":11}}`+"\n\ndata: [DONE]\n\n")
		})
		f.want(f.ask(chatPath, chatWith(`"stream":true,`)), 200)
		synctest.Wait()
		if got := f.proxy.env.Accounts.SamplePaces(); len(got) != 1 || got[0].TimePerToken.Round(5*time.Millisecond) != 50*time.Millisecond {
			f.Errorf("ten later tokens in half a second: got %+v", got)
		}
	}},
	{"a running stream has as many tokens in an event as earlier ones", nil, func(f *virtualFleet) {
		f.add("a", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			for range 50 {
				io.WriteString(w, `data: {"choices":[{"index":0,"delta":{"content":" the way"}}]}`+"\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(100 * time.Millisecond)
			}
			io.WriteString(w, `data: {"choices":[{"index":0,"finish_reason":"stop"}],"usage":{"prompt_tokens":9,"completion_tokens":100}}`+"\n\ndata: [DONE]\n\n")
		})
		f.want(f.ask(chatPath, chatWith(`"stream":true,`)), 200)
		synctest.Wait()
		running := f.begin(chatPath, chatWith(`"stream":true,`))
		time.Sleep(3 * time.Second)
		if got := f.proxy.env.Accounts.SamplePaces(); len(got) != 1 || got[0].TimePerToken.Round(5*time.Millisecond) != 50*time.Millisecond {
			f.Errorf("two tokens in 100 ms: got %+v", got)
		}
		f.want(<-running, 200)
	}},
	{"flex requests are counted apart", []rigOption{withQueue(1)}, func(f *virtualFleet) {
		f.add("a", delayed(10*time.Second, chatAnswer))
		for range 3 {
			answer := f.begin(chatPath, chatWith(`"service_tier":"flex",`))
			defer func() { f.want(<-answer, 200) }()
		}
		time.Sleep(15 * time.Second)
		if got := f.proxy.env.Accounts.Overview(nil).Total.Flex; got.Answered != 1 || got.Running != 1 || got.Waiting != 1 {
			f.Errorf("got %+v, want one of each", got)
		}
	}},
	{"body guards", []rigOption{with(func(c *rigConfig) {
		c.MaxBodyBytes, c.Steering = 1024, bodyfilter.Steering{Mode: bodyfilter.SteeringStrip, Fields: []string{"stripped"}}
	})}, func(f *virtualFleet) {
		f.add("a", repeatsRequest)
		f.want(f.ask(chatPath, chat(long(1, 2000))), 413, "body_too_large")
		f.want(f.ask(chatPath, `{"model":"m","lora_path":"a"}`), 403, "field_not_allowed")
		if r := f.ask(chatPath, `{"model":"m","stripped":1}`, "X-Vllm-Priority", "stripped"); r.status != 200 || r.has(200, "stripped") {
			f.Errorf("the engine got what steers it: %v", r)
		}
	}},
	{"a backend's key and base path", nil, func(f *virtualFleet) {
		f.start("a", repeatsRequest)
		f.must(f.pool.Add(backend.Config{ID: "a", URL: "http://a/base", APIKey: "secret", Models: []string{"m"}}))
		synctest.Wait()
		f.want(f.ask(chatPath+"?q=1", chat("hi"), "Authorization", "own"), 200, "/base"+chatPath+"?q=1 ", "Authorization:[Bearer secret]")
	}},
	{"a body of 32 MB", nil, func(f *virtualFleet) {
		f.add("a", repeatsRequest)
		body := chat(strings.Repeat("0123456789", 3_200_000))
		f.want(f.ask(chatPath, body), 200, fmt.Sprintf("%x", sha256.Sum256([]byte(body))))
	}},
	{"streams arrive whole, or say that they did not", nil, func(f *virtualFleet) {
		e := f.add("a", nil)
		for name, api := range streamAPIs {
			e.answer(api.sends(api.whole(), nil))
			if r := f.ask(api.path, api.body("hi")); r.text != api.whole() || r.err != nil {
				f.Errorf("%s: %v", name, r)
			}
			e.answer(api.sends(api.opening+api.token, nil))
			f.want(f.ask(api.path, api.body("hi")), 200, api.token, "before it was complete")
		}
	}},
	{"a long stream", nil, func(f *virtualFleet) {
		api := streamAPIs["chat"]
		f.add("a", api.sends(api.token, func(w http.ResponseWriter, _ *http.Request) {
			for range 10 {
				time.Sleep(3 * time.Minute)
				io.WriteString(w, api.token)
				w.(http.Flusher).Flush()
			}
			io.WriteString(w, api.ending)
		}))
		f.want(f.ask(api.path, api.body("hi")), 200, strings.Repeat(api.token, 11)+api.ending)
	}},
	{"a stream that stops, and an engine that freezes", nil, func(f *virtualFleet) {
		api := streamAPIs["chat"]
		e := f.add("a", api.sends(api.token, staysSilent))
		f.want(f.ask(api.path, api.body("hi")), 200, "--stream-idle")
		e.frozen.Store(true)
		f.want(f.ask(chatPath, chat("hi")), 504, "--lost-after")
	}},
	{"clients that leave", []rigOption{withQueue(1)}, func(f *virtualFleet) {
		api := streamAPIs["chat"]
		e := f.add("a", nil)
		f.http.Timeout = time.Second
		for i := range 12 {
			e.answer([]http.HandlerFunc{staysSilent, api.sends(api.token, staysSilent)}[i%2])
			served, queued := f.begin(api.path, api.body(long(i, 2000))), f.begin(api.path, api.body("next"))
			if held := f.ledger.Held(); held != 1 || (<-served).err == nil || (<-queued).err == nil {
				f.Errorf("%d reservations: want one, and two clients that give up", held)
			}
			f.atRest()
		}
		if f.breakerOpened() {
			f.Error("the engine was blamed")
		}
	}},
	{"a broken engine is left", nil, func(f *virtualFleet) {
		f.add("broken", answers(500, "application/json", `{"error":"CUDA error"}`))
		f.add("good", delayed(time.Second, repeatsRequest))
		failed := f.flood(100, 20*time.Millisecond, chatPath, func(i int) <-chan reply { return f.begin(chatPath, chat(long(i, 2000))) })
		if (failed > 0) != f.isPicker() || failed > 15 {
			f.Errorf("%d of 100 requests failed: want only the few that open the breaker, and only where none can move", failed)
		}
	}},
	{"an engine's errors pass", nil, func(f *virtualFleet) {
		e := f.add("a", answers(400, "application/json", `{"error":"no such sampler"}`))
		f.want(f.ask(chatPath, chat("hi")), 400, "no such sampler")
		e.answer(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(422) })
		f.want(f.ask(chatPath, chat("hi")), 422)
	}},
	{"the end of a drain", nil, func(f *virtualFleet) {
		api := streamAPIs["chat"]
		e := f.add("a", staysSilent)
		waiting := f.begin(chatPath, chat("hi"))
		e.answer(api.sends(api.token, staysSilent))
		streaming := f.begin(api.path, api.body("hi"))
		time.Sleep(time.Second)
		f.cut(intake.ErrShuttingDown)
		f.want(<-waiting, 503, "shutting_down")
		f.want(<-streaming, 200, "shutting_down")
	}},
}

func TestBothDoorsServeAlike(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, s := range doorScenarios {
		inVirtualFleet(t, "http/"+s.name, s.run, s.options...)
		behindDataPlane(t, "picker/"+s.name, func(f *virtualFleet, _ *dataPlane) { s.run(f) }, s.options...)
	}
}
