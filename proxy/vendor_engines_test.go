package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
)

// The fakes follow the sources of TGI 3.3 and TensorRT-LLM, and the manuals of NIM 1 and 2.
const (
	tgiCard      = `{"id":"m","object":"model","created":0,"owned_by":"m"}`
	tensorRTCard = `{"id":"m","object":"model","created":1798281372,"owned_by":"tensorrt_llm"}`
)

// addNIM adds a vLLM behind NIM's proxy. Its counter of tokens stands still once isHung is set.
func (f *virtualFleet) addNIM(id string, isHung *atomic.Bool) *virtualEngine {
	answer := func(w http.ResponseWriter, r *http.Request) {
		if isHung.Load() {
			staysSilent(w, r)
			return
		}
		chatAnswer(w, r)
	}
	e := f.start(id, answers(404, "text/html", "<html><body>404 Not Found</body></html>"))
	e.route("/health", status(404))
	e.route("/v1/models", answersJSON(`{"data":[{"id":"m","owned_by":"vllm"}]}`))
	e.route(chatPath, answer)
	e.route("/v1/completions", answer)
	var generated atomic.Int64
	e.route("/v1/metrics", func(w http.ResponseWriter, _ *http.Request) {
		if !isHung.Load() {
			generated.Add(1)
		}
		fmt.Fprintf(w, "vllm:cache_config_info{block_size=\"16\",num_gpu_blocks=\"100\"} 1\nvllm:num_requests_running 7\nvllm:generation_tokens_total %d\n", generated.Load())
	})
	f.register(backend.Config{ID: id})
	time.Sleep(time.Second)
	return e
}

func (f *virtualFleet) backend(id string) *backend.Backend { return f.pool.Of(f.facts(id)) }

func TestNIMsMetricsAreReadAndShowAHang(t *testing.T) {
	inVirtualFleet(t, "two engines", func(f *virtualFleet) {
		var isHung atomic.Bool
		e := f.addNIM("hung", &isHung)
		e.route("/metrics", func(http.ResponseWriter, *http.Request) { f.Error("the path of the metrics is not remembered") })
		reading, err := f.backend("hung").Metrics.Read(f.Context())
		if tokens := f.router.Capacity(f.facts("hung"), "m").Tokens.Value; tokens != 1600 || reading.Requests != 7 || err != nil {
			f.Errorf("a cache of %d tokens, and %+v, %v", tokens, reading, err)
		}
		isHung.Store(true)
		pending := f.begin(chatPath, chat("hi"))
		f.addNIM("well", new(atomic.Bool))
		if r := <-pending; r.backend != "well" || r.took > 5*time.Minute {
			f.Error(r)
		}
	})
}

func TestNIM1sMetricsAreReadWithoutAPrefix(t *testing.T) {
	for _, path := range []string{"/metrics", "/v1/metrics"} {
		inVirtualFleet(t, path, func(f *virtualFleet) {
			e := f.start("a", chatAnswer)
			e.owner = "system"
			e.route(path, answers(200, "text/plain", "num_requests_running 5\nnum_requests_waiting 2\ngeneration_tokens_total 90\n"))
			f.register(backend.Config{ID: "a"})
			time.Sleep(time.Second)
			if f.backend("a").Status().LacksMetrics {
				f.Error("the metrics are not read within a second")
			}
			time.Sleep(10 * time.Second) // the next reading of the models names the engine
			reading, err := f.backend("a").Metrics.Read(f.Context())
			if s := f.backend("a").Status(); s.Engine != "nim" || reading.Requests != 7 || reading.Generated != 90 || err != nil {
				f.Errorf("engine %q, and %+v, %v", s.Engine, reading, err)
			}
		})
	}
}

func TestServerThatAnswersAnyPathIsNoNIM(t *testing.T) {
	inVirtualFleet(t, "web page", func(f *virtualFleet) {
		var asked atomic.Int64
		e := f.start("a", chatAnswer)
		e.owner = "vllm"
		e.route("/v1/metrics", func(w http.ResponseWriter, _ *http.Request) {
			asked.Add(1)
			io.WriteString(w, "<html></html>")
		})
		f.register(backend.Config{ID: "a"})
		time.Sleep(5 * time.Minute)
		if !f.backend("a").Status().LacksMetrics || asked.Load() == 0 || asked.Load() > 10 {
			f.Errorf("after %d questions: %+v", asked.Load(), f.backend("a").Status())
		}
	})
}

func TestTGIServesItsOwnNameBeforeItHasMetrics(t *testing.T) {
	inVirtualFleet(t, "tgi", func(f *virtualFleet) {
		f.addListing("a", tgiCard, echoBody).route("/metrics", answers(200, "text/plain", ""))
		f.want(f.ask(chatPath, `{"model":"tgi"}`), 200, `"model":"m"`)
	})
}

func TestTGIsErrorEventsBlameTheRequestByTheirWords(t *testing.T) {
	for message, wantSent := range map[string]int64{
		"Input validation error: `inputs` must have less than 4096 tokens. Given: 6000": 24, // TGI lists no context, so each may have a longer one
		"Input validation error: `temperature` must be strictly positive":               6,
		"Template error: syntax error: Conversation roles must alternate":               6,
		"Tool error: Tool with name weather not found":                                  6,
		"Request failed during generation: Server error: CUDA out of memory.":           12,
	} {
		inVirtualFleet(t, message, func(f *virtualFleet) {
			event := answers(200, eventStream, fmt.Sprintf(`data: {"error":{"message":%q,"http_status_code":422}}`+"\n\ndata: [DONE]\n\n", message))
			var sent atomic.Int64
			for _, id := range []string{"a", "b", "c", "d"} {
				f.addListing(id, tgiCard, func(w http.ResponseWriter, r *http.Request) {
					sent.Add(1)
					event(w, r)
				})
			}
			for i := range 6 {
				f.ask(chatPath, streamAPIs["chat"].body(long(i, 100)))
			}
			isBlamed := f.breakerOpened() || strings.Contains(f.log.String(), "may crash engines")
			if sent.Load() != wantSent || isBlamed != (wantSent == 12) {
				f.Errorf("sent %d times, want %d:\n%s", sent.Load(), wantSent, f.log)
			}
		})
	}
}

func TestEnginesFailureUnderAClientsStatusMovesOn(t *testing.T) {
	for card, failure := range map[string]http.HandlerFunc{
		tgiCard:      answers(424, "application/json", `{"error":"Request failed during generation: Server error: CUDA out of memory.","error_type":"generation"}`),
		tensorRTCard: answers(400, "application/json", `{"object":"error","message":"Engine has died: RuntimeError: gone","type":"BadRequestError","code":400}`),
	} {
		inVirtualFleet(t, "4xx", func(f *virtualFleet) {
			e := f.addListing("failing", card, chatAnswer)
			f.want(f.ask(chatPath, chat("first")), 200)
			e.answer(delayed(time.Second, failure))
			pending := f.begin(chatPath, chat("second"))
			f.addListing("idle", card, chatAnswer)
			f.want(<-pending, 200)
		})
	}
}

func TestTenantsSaltIsLeftOutOnlyWhereTensorRTRefusesIt(t *testing.T) {
	atBothDoors(t, "salt", func(f *virtualFleet) {
		f.addListing("a", tensorRTCard, func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if r.URL.Path != chatPath && strings.Contains(string(body), "cache_salt") {
				answers(400, "application/json", `{"object":"error","message":"[{'type': 'extra_forbidden', 'loc': ('body', 'cache_salt')}]","code":400}`)(w, r)
				return
			}
			answersJSON(asAnswer(string(body)))(w, r)
		})
		f.want(f.ask(chatPath, chat("hi"), "Authorization", "salted"), 200, `"cache_salt":"s"`)
		f.want(f.ask("/v1/completions", `{"model":"m","prompt":"hi"}`, "Authorization", "salted"), 200)
		f.want(f.ask("/v1/responses", `{"model":"m","input":"hi"}`, "Authorization", "salted"), 200)
		f.want(f.ask("/v1/completions", `{"model":"m","prompt":"hi","cache_salt":"own"}`, "Authorization", "plain"), 400, "cache_salt")
	}, with(func(c *rigConfig) {
		c.Tenants = people{"salted": {Name: "salted", CacheSalt: "s"}, "plain": {Name: "plain"}}
	}))
}
