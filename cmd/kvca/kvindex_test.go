package main

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// clusterWithKVEvents starts count nodes on backends that publish KV events. The first node
// subscribes to the events, and the others only if all is true.
func clusterWithKVEvents(t *testing.T, count int, all bool) []*running {
	t.Helper()
	first := runMember(t, "gw-0", nil, map[string][]string{"simulate-events": {"true"}})
	nodes := []*running{first}
	for i := 1; i < count; i++ {
		flags := map[string][]string{}
		for _, e := range first.SimulatedBackends() {
			if all {
				flags["events"] = append(flags["events"], e.ID+"="+e.Events)
			}
		}
		nodes = append(nodes, runMember(t, "gw-"+strconv.Itoa(i), nodes, flags))
	}
	for _, r := range nodes {
		r.waitLinked(t, count)
		r.eventually(t, "told by both engines", func() bool { return r.live(t) == 2 })
	}
	return nodes
}

// live returns the number of live event publishers in the node's KV index.
func (r *running) live(t *testing.T) (n int) {
	t.Helper()
	for _, s := range r.status(t).Index.Sources {
		if s.State == "live" {
			n++
		}
	}
	return n
}

// predicts waits until the node predicts cached tokens for a body, and returns them.
func (r *running) predicts(t *testing.T, body string) (tokens int) {
	t.Helper()
	r.eventually(t, "predicting cached tokens", func() bool {
		resp, _ := r.Chat(t, body)
		tokens, _ = strconv.Atoi(resp.Header.Get("X-KVCA-Predicted-Tokens"))
		return tokens > 0
	})
	return tokens
}

func TestNodesRouteByKVEvents(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, all := range map[string]bool{"each node reads": true, "one node reads for all": false} {
		t.Run(name, func(t *testing.T) {
			nodes := clusterWithKVEvents(t, 2, all)
			body := conversation(4000, false)
			nodes[0].Chat(t, body)
			for _, r := range nodes {
				var resp *http.Response
				r.eventually(t, "predicting what the engine says", func() bool {
					var text string
					resp, text = r.Chat(t, body)
					predicted := resp.Header.Get("X-KVCA-Predicted-Tokens")
					return predicted > "0" && strings.Contains(text, `"cached_tokens":`+predicted+",")
				})
				if fallback := resp.Header.Get("X-KVCA-Fallback"); fallback != "" {
					t.Errorf("fallback %q", fallback)
				}
			}
			by := map[bool]string{true: "events", false: "peer gw-0"}[all]
			nodes[1].eventually(t, "told by "+by, func() bool { return nodes[1].status(t).Index.Sources[0].By == by })
			via, _, _ := strings.Cut(by, " ")
			nodes[1].repeatUntil(t, `kvca_index_source_blocks{via="`+via+`"}`, func() {})
			out, errs, code := kvca(t, "", "status", "--details", "--admin", nodes[1].AdminURL())
			if code != 0 || !strings.Contains(out, "precise index") || !strings.Contains(out, by) {
				t.Errorf("status: %q, errors %q", out, errs)
			}
		})
	}
}

func TestMetricsCountTheSourcesOfANodeWithoutACluster(t *testing.T) {
	t.Parallel()
	r := run(t, map[string][]string{"simulate": {"2"}, "simulate-speed": {"100"}, "simulate-events": {"true"}})
	r.repeatUntil(t, `kvca_index_source_blocks{via="events"}`, func() { r.Chat(t, conversation(4000, false)) })
	r.eventually(t, "counting both sources", func() bool { return r.scrape(t)[`kvca_index_sources{state="live",via="events"}`] == 2 })
}

func TestAClearedCacheIsForgotten(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	nodes := clusterWithKVEvents(t, 1, true)
	r, body := nodes[0], conversation(4000, false)
	r.Chat(t, body)
	r.predicts(t, body)
	for _, e := range r.SimulatedBackends() {
		post(t, e.URL+"/sim/clear")
	}
	// An engine publishes the event with its next step, so send new prompts until each engine has
	// had one.
	n := 0
	r.eventually(t, "told that the caches are empty", func() bool {
		n++
		r.Chat(t, strings.Replace(body, `"content":"a`, `"content":"`+strconv.Itoa(n)+` is how this one begins, `, 1))
		return r.explained(t, body) == 0
	})
}

// explained returns the number of cached tokens that the node would predict for a body.
func (r *running) explained(t *testing.T, body string) int {
	t.Helper()
	out, errs, code := kvca(t, body, "explain", "--admin", r.AdminURL(), "--json")
	if code != 0 {
		t.Fatalf("explain: %s", errs)
	}
	_, rest, found := strings.Cut(out, `"predicted_cached_tokens": `)
	if !found {
		return 0
	}
	digits, _, _ := strings.Cut(rest, ",")
	n, err := strconv.Atoi(strings.TrimSpace(digits))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// On a hybrid model, a hit can't end in the middle of a cached prompt. A node can only know that
// from the events of all KV cache groups.
func TestEventsOfASimulatedHybridPredictItsHits(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, attention := range []engine.Attention{engine.LinearAttention, engine.SlidingWindow} {
		s := engine.NewServer(engine.ServerConfig{Attention: attention, Speedup: 100, Events: engine.Events{Endpoint: "tcp://127.0.0.1:0", Bind: true, Replay: "tcp://127.0.0.1:0"}})
		if err := s.OpenEvents(); err != nil {
			t.Fatal(err)
		}
		s.Start(t.Context())
		server := httptest.NewServer(s)
		t.Cleanup(server.Close)
		t.Cleanup(s.Close)
		endpoint, replay := s.EventSockets()
		r := run(t, map[string][]string{"backend": {"e=" + server.URL}, "events": {"e=" + endpoint + "," + replay}, "debug-headers": {"true"}})
		r.eventually(t, "told by the engine", func() bool { return r.live(t) == 1 })
		whole, half := conversation(20_000, false), conversation(10_000, false)
		r.Chat(t, whole)
		_, text := r.Chat(t, whole)
		r.eventually(t, "predicting the hit of "+text, func() bool { // the events of the groups arrive one by one
			predicted := r.explained(t, whole)
			return predicted > 0 && strings.Contains(text, `"cached_tokens":`+strconv.Itoa(predicted)+",")
		})
		if got := r.explained(t, half); got != 0 {
			t.Errorf("%s: %d tokens are predicted for half of the prompt, which has no checkpoint", attention, got)
		}
	}
}
