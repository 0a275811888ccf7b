package proxy

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/tenant"
	"kvca/state/quota"
)

const (
	ollamaCards = `{"id":"tiny:latest","owned_by":"library"},{"id":"Team/Big:7B","owned_by":"Team"}`
	sglangBase  = `{"id":"m","owned_by":"sglang"}`
)

func echoBody(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	answersJSON(asAnswer(string(body)))(w, r)
}

func TestEachSpellingOfAModelHasItsRightsAndLimits(t *testing.T) {
	longtest.SkipIfShort(t)
	for model, names := range map[string][]string{
		"tiny:latest": {"tiny", "TINY:Latest", "library/tiny", "registry.ollama.ai/library/tiny:latest", "tiny:latest"},
		"Team/Big:7B": {"team/big:7b", "Team/Big:7B"},
		"first":       {"second", "first"},
	} {
		quotas := newPurse()
		quotas.most["may\n"+model] = 1
		inVirtualFleet(t, model, func(f *virtualFleet) {
			f.addListing("ollama", ollamaCards, delayed(time.Second, echoBody))
			f.addListing("llama", `{"id":"first","aliases":["first","second"]}`, delayed(time.Second, echoBody))
			for _, name := range names {
				f.want(f.request("GET", "http://gateway/v1/models/"+name, "", "Authorization", "may"), 200, model)
				for _, path := range []string{chatPath, "/v1/completions", "/v1/messages", "/v1/responses", "/v1/embeddings", "/api/chat"} {
					body := fmt.Sprintf(`{"model":%q}`, name)
					f.want(f.ask(path, body, "Authorization", "may not"), 403)
					first := f.begin(path, body, "Authorization", "may")
					f.want(f.ask(path, fmt.Sprintf(`{"model":%q}`, model), "Authorization", "may"), 429)
					f.want(<-first, 200, `"`+model+`"`)
					synctest.Wait()
				}
			}
			f.want(f.ask(chatPath, `{"model":"FIRST"}`, "Authorization", "may"), 404)
		}, with(func(c *rigConfig) {
			c.Limiter = tenant.NewLimiter(quotas, nil)
			c.Tenants = people{
				"may":     {Name: "may", Models: names[:1], PerModel: map[string]quota.Limit{names[0]: {Concurrent: 1}}},
				"may not": {Name: "other", Models: []string{"else"}},
			}
		}))
	}
}

func TestAdapterIsServedAsSoonAsItIsLoaded(t *testing.T) {
	longtest.SkipIfShort(t)
	for path, body := range map[string]string{"/generate": `{"text":"hi","lora_path":"step-%d"}`, chatPath: `{"model":"m:step-%d"}`} {
		inVirtualFleet(t, path, func(f *virtualFleet) {
			f.addListing("without", sglangBase, answersJSON(saying("base")))
			e := f.addListing("with", sglangBase, answersJSON(saying("tuned")))
			for step := range 10 {
				f.ask(chatPath, `{"model":"m:typo"}`)
				cards := fmt.Sprintf(`{"data":[%s,{"id":"step-%d","parent":"m","owned_by":"sglang"}]}`, sglangBase, step)
				e.route("/v1/models", delayed(time.Millisecond, answersJSON(cards)))
				if failed := f.flood(8, 0, "tuned", func(int) <-chan reply { return f.begin(path, fmt.Sprintf(body, step)) }); failed > 0 {
					f.Errorf("step %d: %d of 8 requests missed the adapter", step, failed)
				}
			}
			f.want(f.ask("/generate", `{"text":"the base model"}`), 200)
		})
	}
}

func TestClientsCannotFloodEnginesWithListRequests(t *testing.T) {
	longtest.SkipIfShort(t)
	inVirtualFleet(t, "10 s", func(f *virtualFleet) {
		var models, tags atomic.Int64
		e := f.addListing("a", ollamaCards, chatAnswer)
		e.route("/v1/models", func(w http.ResponseWriter, r *http.Request) {
			models.Add(1)
			answersJSON(`{"data":[`+ollamaCards+`]}`)(w, r)
		})
		e.route("/api/tags", func(http.ResponseWriter, *http.Request) { tags.Add(1) })
		for i := range 200 {
			f.want(f.ask(chatPath, fmt.Sprintf(`{"model":"unknown-%d"}`, i)), 404)
			f.want(f.request("GET", "http://gateway/api/tags", ""), 200)
			time.Sleep(50 * time.Millisecond)
		}
		if models.Load() > 16 || tags.Load() > 16 {
			f.Errorf("%d readings of /v1/models and %d of /api/tags, want 5 and one a second", models.Load(), tags.Load())
		}
	})
}

func TestRolloutsKeepTheirEngine(t *testing.T) {
	for name, turn := range map[string]func(*virtualFleet, int) reply{
		"token IDs": func(f *virtualFleet, i int) reply {
			return f.ask("/inference/v1/generate", fmt.Sprintf(`{"sampling_params":{"max_tokens":%d},"token_ids":[%s1]}`, 99-i, strings.Repeat("12345,", 500+100*i)))
		},
		"routing key": func(f *virtualFleet, i int) reply {
			return f.ask("/generate", fmt.Sprintf(`{"text":%q}`, long(i, 3000)), "X-SMG-Routing-Key", "episode")
		},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			for i := range 4 {
				f.add(fmt.Sprint("e", i), answersJSON(saying("")))
			}
			first := turn(f, 0)
			for i := range 8 {
				if r := turn(f, 1+i); r.status != 200 || r.backend != first.backend {
					f.Errorf("%v, want %s", r, first.backend)
				}
			}
		})
	}
}

func TestMergedTagsKeepWhatTheGatewayDoesNotKnow(t *testing.T) {
	inVirtualFleet(t, "an old and a new Ollama, and vLLM", func(f *virtualFleet) {
		f.addListing("a", ollamaCards, echoBody).route("/api/tags", answersJSON(`{"models":[{"name":"tiny:latest","details":{"format":"gguf"}}]}`))
		f.addListing("b", ollamaCards, echoBody).route("/api/tags", answersJSON(`{"models":[{"name":"tiny:latest","capabilities":["tools"],"later":1,
			"remote_host":"https://private","details":{"parent_model":"/private","context_length":2048,"embedding_length":64}}]}`))
		f.addLimited("c", "m", 9000)
		r := f.request("GET", "http://gateway/api/tags", "")
		for member, want := range map[string]int{
			`"tools"`: 2, `"later": 1`: 2, `"context_length": 2048`: 2, `"embedding_length": 64`: 2, `"context_length": 9000`: 1, "private": 0,
		} {
			if got := strings.Count(r.text, member); got != want {
				f.Errorf("%s stands %d times, want %d, for the model and its alias:\n%s", member, got, want, r.text)
			}
		}
	}, with(func(c *rigConfig) { c.Aliases = map[string]string{"short": "tiny"} }))
}

func TestOllamasCommandsWorkThroughAFleet(t *testing.T) {
	inVirtualFleet(t, "two servers", func(f *virtualFleet) {
		a, b := f.addListing("a", ollamaCards, echoBody), f.addListing("b", ollamaCards, echoBody)
		f.add("vllm", status(500))
		listing := answersJSON(`{"models":[{"name":"tiny:latest","size":77,"size_vram":0,"digest":"abcdefabcdef00"},{"name":"Team/Big:7B"}]}`)
		a.route("/api/tags", http.NotFound)
		b.route("/api/tags", listing)
		b.route("/api/ps", listing)
		for path, models := range map[string]int{"/api/tags": 3, "/api/ps": 1} {
			r := f.request("GET", "http://gateway"+path, "")
			if !r.has(200, `"size": 77`) || len(regexp.MustCompile(`"digest": "\w{12}`).FindAllString(r.text, -1)) != models {
				f.Errorf("%s: %v, want %d models with digests", path, r, models)
			}
		}
		f.want(f.ask("/api/show", `{"model":"","name":"tiny"}`), 200, `"tiny:latest"`)
		f.want(f.ask("/api/show", `{"model":"tiny","name":""}`), 200, `"tiny:latest"`)
		f.want(f.ask("/api/show", `{"name":"team/big:7b"}`), 403)
		for members, engines := range map[string]int64{`"keep_alive":"0s","prompt":""`: 2, `"keep_alive":0`: 2, `"keep_alive":0,"prompt":"hi"`: 1, `"keep_alive":-1`: 1, `"keep_alive":null`: 1} {
			a.served.Store(0)
			b.served.Store(0)
			r := f.ask("/api/generate", `{"model":"short",`+members+`}`)
			if n := a.served.Load() + b.served.Load(); n != engines || !r.has(200, `"model":"tiny:latest"`) || strings.Count(r.text, "\n") > 1 {
				f.Errorf("%s reached %d engines: %v", members, n, r)
			}
		}
	}, with(func(c *rigConfig) {
		c.Aliases, c.Tenants = map[string]string{"short": "tiny"}, people{"": {Name: "a", Models: []string{"tiny", "m"}, Trusted: true}}
	}))
}
