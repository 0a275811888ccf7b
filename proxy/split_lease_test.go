package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/router"
	"kvca/router/reserve"
)

// oldParams are those of vLLM 0.32, which has no end of the lease.
const oldParams = `"kv_transfer_params":{"do_remote_prefill":true,"remote_request_id":"r","remote_engine_id":"e","remote_host":"p","remote_port":5600,` +
	`"remote_block_ids":[[1]],"remote_blocks_expiry_time":null}`

// decodeEngine is a vLLM whose decode legs take two minutes. It answers other requests at once.
type decodeEngine struct {
	stallsAfter time.Duration // from a leg's arrival; 0 for never
	waiting     int
	hasMetrics  bool

	mu    sync.Mutex
	legAt time.Time
}

func (e *decodeEngine) metrics(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.hasMetrics {
		http.NotFound(w, r)
		return
	}
	var worked time.Duration
	if !e.legAt.IsZero() {
		worked = time.Since(e.legAt)
	}
	if e.stallsAfter > 0 {
		worked = min(worked, e.stallsAfter)
	}
	fmt.Fprintf(w, "vllm:num_requests_running 1\nvllm:num_requests_waiting %d\nvllm:generation_tokens_total %d\n", e.waiting, worked.Milliseconds())
}

func (e *decodeEngine) answer(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	isStream, text := strings.Contains(string(body), `"stream":true`), "whole"
	if isStream {
		w.Header().Set("Content-Type", "text/event-stream")
		w.(http.Flusher).Flush()
	}
	if strings.Contains(string(body), "remote_block_ids") {
		e.mu.Lock()
		e.legAt = time.Now()
		e.mu.Unlock()
		text = "transferred"
		select {
		case <-time.After(2 * time.Minute):
		case <-r.Context().Done():
			return
		}
	}
	if isStream {
		fmt.Fprintf(w, "data: {\"choices\":[{\"delta\":{\"content\":%q},\"finish_reason\":\"stop\"}]}\n\ndata: [DONE]\n\n", text)
		return
	}
	answersJSON(fmt.Sprintf(`{"choices":[{"message":{"content":%q},"finish_reason":"stop"}]}`, text))(w, r)
}

// addPair adds the prefill engine p, whose legs have that choice and those parameters, and the decode engine d. It returns p's count of legs.
func (f *virtualFleet) addPair(choice, params string, d *decodeEngine) *atomic.Int64 {
	legs := new(atomic.Int64)
	f.start("p", func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "do_remote_decode") {
			r.Body = io.NopCloser(strings.NewReader(string(body)))
			d.answer(w, r)
			return
		}
		legs.Add(1)
		answersJSON(`{"choices":[{"message":{"content":"x"},"finish_reason":"length"`+choice+`}],`+params+`}`)(w, r)
	})
	f.register(backend.Config{ID: "p", Role: "prefill", KVTransfer: "nixl"})
	f.start("d", d.answer).route("/metrics", d.metrics)
	f.register(backend.Config{ID: "d", Role: "decode", KVTransfer: "nixl"})
	return legs
}

func splitsAll(_ *rigConfig, rc *router.Config, pc *poolConfig) {
	rc.Split.Mode = reserve.SplitAlways
	pc.LostAfter = time.Hour
}

func TestDecodeLegThatMayReadAfterItsLeaseIsNotDelivered(t *testing.T) {
	const early = time.Millisecond
	newParams := strings.Replace(oldParams, "null", "123456.7", 1)
	for name, c := range map[string]struct {
		params             string
		engine             func() *decodeEngine
		streamed, unstream string
	}{
		"the engine stalls at once":            {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: early, hasMetrics: true} }, "whole", "whole"},
		"it stalls while requests wait":        {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: time.Minute, waiting: 3, hasMetrics: true} }, "whole", "whole"},
		"it stalls after it has read":          {oldParams, func() *decodeEngine { return &decodeEngine{stallsAfter: time.Minute, hasMetrics: true} }, "transferred", "transferred"},
		"it is busy, and renews the lease":     {oldParams, func() *decodeEngine { return &decodeEngine{waiting: 3, hasMetrics: true} }, "transferred", "transferred"},
		"it stalls, and would decline to read": {newParams, func() *decodeEngine { return &decodeEngine{stallsAfter: early, hasMetrics: true} }, "transferred", "transferred"},
		"it has no metrics":                    {oldParams, func() *decodeEngine { return new(decodeEngine) }, "whole", "transferred"},
	} {
		for stream, want := range map[bool]string{true: c.streamed, false: c.unstream} {
			inVirtualFleet(t, fmt.Sprint(name, ", stream ", stream), func(f *virtualFleet) {
				engine := c.engine()
				f.addPair("", c.params, engine)
				r := f.ask(chatPath, splitChat(1, stream))
				f.want(r, 200, want)
				if want == "whole" && engine.stallsAfter < time.Second && r.took >= 30*time.Second {
					f.Errorf("the leg was given up after %v, when the engine may have read the blocks", r.took)
				}
			}, splitsAll)
		}
	}
}

func TestAnswerWithRoutedExpertsIsNotSplit(t *testing.T) {
	for experts, want := range map[string]string{`"k05VTVBZ"`: "whole", "null": "transferred"} {
		inVirtualFleet(t, experts, func(f *virtualFleet) {
			legs := f.addPair(`,"routed_experts":`+experts, oldParams, &decodeEngine{hasMetrics: true})
			for seed := range 3 {
				f.want(f.ask(chatPath, splitChat(seed, false)), 200, want)
			}
			if n := legs.Load(); want == "whole" && n != 1 {
				f.Errorf("the prefill engine got %d legs, want only the one that shows the experts", n)
			}
			f.want(f.ask(chatPath, splitChat(4, true)), 200, "transferred") // a chat's stream has none
		}, splitsAll)
	}
}
