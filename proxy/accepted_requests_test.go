package proxy

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestRequestWithoutAModelGetsTheOnlyOne(t *testing.T) {
	for _, owner := range []string{"vllm", "llamacpp", "sglang"} {
		atBothDoors(t, owner, func(f *virtualFleet) {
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
	inVirtualFleet(t, "props", func(f *virtualFleet) {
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
		inVirtualFleet(t, owner, func(f *virtualFleet) {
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
	inVirtualFleet(t, "a late first token", func(f *virtualFleet) {
		f.add("a", delayed(20*time.Second, sse([]string{`data: {"choices":[{"delta":{"content":"a"}}]}` + "\n\n", "data: [DONE]\n\n"}, nil)))
		for header, want := range map[[2]string]string{
			{"User-Agent", "OpenAI/Go 3.42.0"}:     ": waiting\ndata:",
			{"X-Stainless-Lang", "go"}:             ": waiting\ndata:",
			{"User-Agent", "OpenAI/Python 3.76.1"}: "data:", // a reply lacks its empty lines
		} {
			if r := f.ask(chatPath, streamed(chat("hi")), header[:]...); !strings.HasPrefix(r.text, want) {
				f.Errorf("%v gets %q, want it to begin with %q", header, r.text, want)
			}
		}
	})
}
