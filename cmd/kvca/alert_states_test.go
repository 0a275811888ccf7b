//go:build !race

package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/simtest"
)

type flagValues = map[string][]string

var alertStates = []alertState{
	{name: "a healthy cluster", enter: func(t *testing.T, watch func(...*running)) {
		nodes := runCluster(t, 2, flagValues{"owner-budget": {"100ms"}})
		watch(nodes...)
		for _, n := range nodes {
			n.Chat(t, distinctChat(4000))
		}
	}},
	{name: "the only node stops", fires: []string{"KVCANodeDown", "KVCAAllNodesDown"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, simulated)
		watch(n)
		n.Stop()
		n.WaitForEnd(t)
	}},
	{name: "the only engine is gone", fires: []string{"KVCAErrors", "KVCANoBackendOfModel", "KVCAAllBackendsDown", "KVCABackendDown"}, enter: func(t *testing.T, watch func(...*running)) {
		engine := stubEngine(t, nil)
		n := run(t, flagValues{"backend": {engine.URL}})
		watch(n)
		engine.Close()
		n.repeatUntil(t, `kvca_requests_total{code="502"`, func() { n.Chat(t, aChat) })
		n.eventually(t, "the failed health check", func() bool { return n.scrape(t)[`kvca_backend_up{backend="`+engine.Listener.Addr().String()+`"}`] == 0 })
	}},
	{name: "engines fail requests", fires: []string{"KVCABreakerOpens", "KVCARetriesDenied"}, enter: func(t *testing.T, watch func(...*running)) {
		var urls []string
		for range 4 {
			urls = append(urls, stubEngine(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }).URL)
		}
		n := run(t, flagValues{"backend": urls})
		watch(n)
		n.repeatUntil(t, "kvca_retries_denied_total", func() { n.chatTogether(t, 20) })
		n.repeatUntil(t, "kvca_backend_breaker_opens_total", func() { n.Chat(t, distinctChat(1000)) })
	}},
	{name: "an engine fails one client", fires: []string{"KVCABackendFailsClient"}, enter: enterFailingClient},
	{name: "an engine lacks an adapter that another node has loaded", fires: []string{"KVCABackendLostState"}, enter: enterLostAdapter},
	{name: "an engine breaks answers off", fires: []string{"KVCABrokenResponses"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"backend": {stubEngine(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			io.WriteString(w, `data: {"choices":[{"delta":{"content":"It"}}]}`+"\n\n")
		}).URL}})
		watch(n)
		n.repeatUntil(t, "kvca_broken_responses_total", func() { n.postAndDiscard(t, strings.Replace(aChat, "{", `{"stream":true,`, 1)) })
	}},
	{name: "an engine caches less than predicted", fires: []string{"KVCAPredictionDrift"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"backend": {stubEngine(t, answerAfter(0)).URL}})
		watch(n)
		body := distinctChat(4000)
		n.repeatUntil(t, "kvca_predicted_cached_tokens_total", func() { n.Chat(t, body) })
	}},
	{name: "a system text has a time stamp", fires: []string{"KVCAFinding"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, simulated)
		watch(n)
		turns := fmt.Sprintf(`{"role":"user","content":%q}`, strings.Repeat("sea ", 1000))
		n.repeatUntil(t, `kvca_findings{kind="changing_prompt"}`, func() {
			turns += `,{"role":"assistant","content":"yes"},{"role":"user","content":"and?"}`
			n.Chat(t, fmt.Sprintf(`{"model":"sim","max_tokens":1,"messages":[{"role":"system","content":"It is %d."},%s]}`, len(turns), turns))
		})
	}},
	{name: "no request can be split", fires: []string{"KVCAFinding"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"prefill": {stubEngine(t, answerAfter(0)).URL}, "decode": {stubEngine(t, answerAfter(0)).URL}})
		watch(n)
		n.repeatUntil(t, `kvca_findings{kind="idle_prefill"}`, func() { n.Chat(t, strings.Replace(aChat, "{", `{"n":2,`, 1)) })
	}},
	{name: "a group with a share has no backends", fires: []string{"KVCAFinding"}, enter: func(t *testing.T, watch func(...*running)) {
		watch(run(t, flagValues{"simulate": {"1"}, "group-share": {"next=10"}}))
	}},
	{name: "two nodes give a canary different shares", fires: []string{"KVCAGroupSharesDiffer"}, enter: func(t *testing.T, watch func(...*running)) {
		file := simtest.WriteFile(t, "backends.yaml", fmt.Sprintf("- %s\n- {url: %q, group: next}\n", stubEngine(t, nil).URL, stubEngine(t, nil).URL))
		var nodes []*running
		for _, share := range []string{"next=0", "next=10"} {
			n := run(t, flagValues{"discover": {"file:" + file}, "group-share": {share}})
			n.repeatUntil(t, `kvca_group_eligible_backends{group="next"`, func() {})
			nodes = append(nodes, n)
		}
		watch(nodes...)
	}},
	{name: "only one of two nodes has a keys file", fires: []string{"KVCANodesDiffer"}, enter: func(t *testing.T, watch func(...*running)) {
		anyPort := []string{"127.0.0.1:0"}
		a := run(t, flagValues{"simulate": {"1"}, "node-name": {"a"}, "gossip": anyPort, "link": anyPort, "keys-file": {simtest.WriteFile(t, "keys.yaml", "anonymous: {}")}})
		b := run(t, flagValues{"node-name": {"b"}, "gossip": anyPort, "link": anyPort, "join": {a.GossipAddress()}, "simulate": {"1"}, "learn-settings": {"false"}})
		watch(a, b)
		a.repeatUntil(t, `kvca_findings{kind="nodes_differ"}`, func() {})
	}},
	{name: "a request waits behind a long one", fires: []string{"KVCALongWaits"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"backend": {stubEngine(t, answerAfter(12*time.Second)).URL}, "max-active": {"1"}})
		watch(n)
		n.leaveChatsOpen(t)
		time.Sleep(11 * time.Second)
	}},
	{name: "requests wait for the slot of an idle engine", fires: []string{"KVCAWaitsBesideIdleEngine"}, enter: func(t *testing.T, watch func(...*running)) {
		routes := http.NewServeMux()
		routes.Handle("/", stubEngine(t, answerAfter(time.Minute)).Config.Handler)
		routes.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "vllm:num_requests_running 0\nvllm:num_requests_waiting 0\n")
		})
		engine := httptest.NewServer(routes)
		t.Cleanup(engine.Close)
		file := simtest.WriteFile(t, "backends.yaml", fmt.Sprintf("- {id: gpu, url: %q, slots: 1}", engine.URL))
		n := run(t, flagValues{"discover": {"file:" + file}, "max-active": {"auto"}})
		n.repeatUntil(t, "kvca_backend_up", func() {})
		watch(n)
		n.leaveChatsOpen(t)
		n.repeatUntil(t, `kvca_backend_full{backend="gpu",resource="slots"}`, func() {})
		n.repeatUntil(t, "kvca_backend_queued_requests", func() {})
	}},
	{name: "the queue overflows", fires: []string{"KVCAQueueShed"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"backend": {stubEngine(t, answerAfter(50*time.Millisecond)).URL}, "max-active": {"1"}, "queue-size": {"1"}})
		watch(n)
		n.repeatUntil(t, "kvca_queue_shed_total", func() { n.chatTogether(t, 5) })
	}},
	{name: "sessions evict each other", fires: []string{"KVCASessionsOverloaded", "KVCAPredictionDrift"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"backend": {stubEngine(t, answerAfter(20*time.Millisecond)).URL}})
		watch(n)
		sessions := []string{distinctChat(4000), distinctChat(4000), distinctChat(4000), distinctChat(4000)}
		n.repeatUntil(t, "kvca_sessions_overloaded", func() {
			var turns sync.WaitGroup
			for _, body := range sessions {
				turns.Go(func() { n.postAndDiscard(t, body) })
			}
			turns.Wait()
		})
	}},
	{name: "the block map is full", fires: []string{"KVCAMemoryNearBound"}, enter: func(t *testing.T, watch func(...*running)) {
		engine := stubEngine(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "{}") })
		n := run(t, flagValues{"backend": {engine.URL}, "max-index-bytes": {"1MiB"}, "block-size": {"64"}})
		watch(n)
		n.repeatUntil(t, `kvca_block_map_evicted_total{reason="bound"}`, func() { n.Chat(t, distinctChat(300_000)) })
		if !n.status(t).BlockMap.Full {
			t.Error("status does not say that the map is full")
		}
	}},
	{name: "the KV index is full", fires: []string{"KVCAMemoryNearBound"}, enter: func(t *testing.T, watch func(...*running)) {
		n := run(t, flagValues{"simulate": {"2"}, "simulate-speed": {"10000"}, "simulate-events": {"true"}, "max-kv-index-bytes": {"1MiB"}})
		watch(n)
		n.repeatUntil(t, "kvca_index_dropped_total", func() { n.Chat(t, distinctChat(100_000)) })
	}},
	{name: "the tokenizer is too late", fires: []string{"KVCAIndexFallback"}, enter: func(t *testing.T, watch func(...*running)) {
		n := runWithSlowTokenizer(t, "20ms")
		watch(n)
		n.repeatUntil(t, `kvca_index_fallback_total{reason="deadline"}`, func() { n.Chat(t, distinctChat(1000)) })
	}},
	{name: "requests wait for the tokenizer", fires: []string{"KVCAGatewaySlow"}, enter: func(t *testing.T, watch func(...*running)) {
		n := runWithSlowTokenizer(t, "250ms")
		watch(n)
		n.repeatUntil(t, "kvca_index_tokens_total", func() { n.Chat(t, distinctChat(1000)) })
	}},
	{name: "an engine sends no events", fires: []string{"KVCAEventsSilent"}, enter: func(t *testing.T, watch func(...*running)) {
		engine := stubEngine(t, nil)
		n := run(t, flagValues{"backend": {"gpu=" + engine.URL}, "events": {"gpu=tcp://" + engine.Listener.Addr().String()}})
		n.eventually(t, "reading events", func() bool { return len(n.status(t).Index.Sources) > 0 })
		watch(n)
	}},
	{name: "nodes do not find each other", fires: []string{"KVCASplitBrain"}, enter: func(t *testing.T, watch func(...*running)) {
		watch(runMember(t, "gw-0", nil, nil), runMember(t, "gw-1", nil, nil))
	}},
	{name: "two nodes have one name", fires: []string{"KVCANameConflict"}, once: true, enter: func(t *testing.T, watch func(...*running)) {
		first := runMember(t, "gw-0", nil, nil)
		watch(first)
		runMember(t, "gw-0", []*running{first}, nil)
		first.repeatUntil(t, "kvca_cluster_name_conflicts_total", func() {})
	}},
	{name: "a new node reaches no engine", fires: []string{"KVCANotReady", "KVCABackendViewsDiffer"}, enter: enterNodeWithoutEngines},
	{name: "a link breaks", fires: []string{"KVCALinkDown", "KVCAPeerDirty", "KVCADegraded"}, enter: enterBrokenLink},
	{name: "a certificate ends within the hour", fires: []string{"KVCACertificateExpires", "KVCACertificateExpiresSoon"}, enter: func(t *testing.T, watch func(...*running)) {
		cert, key, _ := simtest.CertificateFiles(t)
		watch(run(t, flagValues{"simulate": {"1"}, "tls-cert": {cert}, "tls-key": {key}}))
	}},
	{name: "a new certificate is invalid", fires: []string{"KVCAReloadFailed"}, once: true, enter: func(t *testing.T, watch func(...*running)) {
		cert, key, _ := simtest.CertificateFiles(t)
		n := run(t, flagValues{"simulate": {"1"}, "tls-cert": {cert}, "tls-key": {key}})
		watch(n)
		spoilFile(t, cert)
		n.repeatUntil(t, `kvca_findings{kind="refused_file"}`, func() {})
	}},
	{name: "a discovery file is invalid", fires: []string{"KVCADiscoveryFails"}, enter: func(t *testing.T, watch func(...*running)) {
		file := simtest.WriteFile(t, "backends.yaml", "- "+stubEngine(t, nil).URL)
		n := run(t, flagValues{"discover": {"file:" + file}})
		watch(n)
		spoilFile(t, file)
		n.repeatUntil(t, "kvca_discovery_errors_total", func() {})
	}},
	{name: "the collector refuses spans", fires: []string{"KVCATelemetryLost"}, enter: func(t *testing.T, watch func(...*running)) {
		collector := httptest.NewServer(http.NotFoundHandler())
		t.Cleanup(collector.Close)
		n := run(t, flagValues{"backend": {stubEngine(t, answerAfter(0)).URL}, "trace-endpoint": {collector.URL}})
		watch(n)
		n.repeatUntil(t, "kvca_trace_spans_dropped_total", func() { n.chatTogether(t, 10) })
	}},
}

func enterFailingClient(t *testing.T, watch func(...*running)) {
	const other = "192.0.2.1"
	engine := stubEngine(t, func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.Header.Get("X-Forwarded-For"), other) {
			w.WriteHeader(http.StatusInternalServerError)
		}
		answerAfter(0)(w, r)
	})
	n := run(t, flagValues{"backend": {engine.URL}, "trusted-proxy": {"127.0.0.1/32"}})
	watch(n)
	request := httptest.NewRequest(http.MethodPost, n.ClientURL()+"/v1/chat/completions", strings.NewReader(aChat))
	request.RequestURI = ""
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-Forwarded-For", other)
	answer, err := n.Client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	io.Copy(io.Discard, answer.Body)
	answer.Body.Close()
	n.repeatUntil(t, "kvca_backend_avoided_total", func() { n.Chat(t, distinctChat(1000)) })
}

// enterLostAdapter loads a LoRA adapter through one node. A second node then joins with an
// additional engine, which lacks the adapter.
func enterLostAdapter(t *testing.T, watch func(...*running)) {
	holder := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"data":[{"id":"sim"},{"id":"sql","parent":"sim"}]}`)
	}))
	t.Cleanup(holder.Close)
	first := runMember(t, "gw-0", nil, flagValues{"simulate": nil, "backend": {"old=" + holder.URL}})
	_, err := adminClient{base: first.AdminURL()}.call(t.Context(), http.MethodPost, "/v1/load_lora_adapter", strings.NewReader(`{"lora_name":"sql"}`))
	if err != nil {
		t.Fatal(err)
	}
	second := runMember(t, "gw-1", []*running{first}, flagValues{"backend": {"old=" + holder.URL, "new=" + stubEngine(t, nil).URL}})
	second.waitLinked(t, 2)
	watch(first, second)
	second.repeatUntil(t, `kvca_backend_lost_state{backend="new",kind="adapters"}`, func() {})
}

func enterNodeWithoutEngines(t *testing.T, watch func(...*running)) {
	first := runMember(t, "gw-0", nil, nil)
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) }))
	t.Cleanup(broken.Close)
	second, err := node.New(standaloneSettings(t, flagValues{
		"node-name": {"gw-1"}, "gossip": {"127.0.0.1:0"}, "link": {"127.0.0.1:0"}, "join": {first.GossipAddress()},
		"backend": {first.SimulatedBackends()[0].ID + "=" + broken.URL},
	}), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() { second.Run(t.Context()) })
	n := &running{Node: second}
	n.repeatUntil(t, "kvca_cluster_lacks_backends", func() {})
	n.repeatUntil(t, "kvca_backend_health_differs", func() {})
	watch(first, n)
}

// enterBrokenLink makes a node advertise a relay in front of its link port, and then stops the
// relay.
func enterBrokenLink(t *testing.T, watch func(...*running)) {
	relay, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	link := fmt.Sprint("[::1]:", relay.Addr().(*net.TCPAddr).Port)
	ctx, cut := context.WithCancel(t.Context())
	defer cut()
	var relaying sync.WaitGroup
	t.Cleanup(relaying.Wait)
	relaying.Go(func() { relayTo(ctx, relay, link) })
	dialed := runMember(t, "gw-1", nil, flagValues{"link": {link}, "advertise": {"127.0.0.1"}})
	nodes := []*running{dialed, runMember(t, "gw-0", []*running{dialed}, nil)}
	for _, n := range nodes {
		n.waitLinked(t, len(nodes))
	}
	watch(nodes...)
	cut()
	for _, n := range nodes {
		n.repeatUntil(t, "kvca_cluster_peer_dirty", func() {})
		n.chatTogether(t, 4)
	}
}

// relayTo forwards connections to an address until ctx ends, and then closes them and the listener.
func relayTo(ctx context.Context, l net.Listener, address string) {
	context.AfterFunc(ctx, func() { l.Close() })
	var copying sync.WaitGroup
	defer copying.Wait()
	for outer, err := l.Accept(); err == nil; outer, err = l.Accept() {
		inner, err := net.Dial("tcp", address)
		if err != nil {
			outer.Close()
			continue
		}
		for _, way := range [][2]net.Conn{{outer, inner}, {inner, outer}} {
			context.AfterFunc(ctx, func() { way[0].Close() })
			copying.Go(func() { io.Copy(way[0], way[1]) })
		}
	}
}

// runWithSlowTokenizer starts a node with KV events whose engine takes a tenth of a second to tokenize.
func runWithSlowTokenizer(t *testing.T, budget string) *running {
	engine := run(t, flagValues{"simulate": {"1"}, "simulate-speed": {"100"}, "simulate-events": {"true"}}).SimulatedBackends()[0]
	target, err := url.Parse(engine.URL)
	if err != nil {
		t.Fatal(err)
	}
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	forward.Transport = &http.Transport{DisableKeepAlives: true}
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Path != "/v1/chat/completions" {
			time.Sleep(100 * time.Millisecond)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(slow.Close)
	n := run(t, flagValues{"backend": {"gpu=" + slow.URL}, "events": {"gpu=" + engine.Events}, "token-budget": {budget}})
	n.repeatUntil(t, "kvca_events_live", func() { n.Chat(t, distinctChat(1000)) })
	return n
}

// stubEngine serves the model sim, is healthy, and answers chats with the handler.
func stubEngine(t *testing.T, chat http.HandlerFunc) *httptest.Server {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/v1/models":
			io.WriteString(w, `{"data":[{"id":"sim"}]}`)
		case "/v1/chat/completions":
			chat(w, r)
		case "/health":
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(s.Close)
	return s
}

// answerAfter returns a handler that responds after a delay, and reports almost no cached tokens
// for a prompt of 1,000 tokens.
func answerAfter(delay time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-time.After(delay):
		case <-r.Context().Done():
			return
		}
		io.WriteString(w, `{"choices":[],"usage":{"prompt_tokens":1000,"completion_tokens":1,"prompt_tokens_details":{"cached_tokens":16}}}`)
	}
}

var chatsMade atomic.Int64

// distinctChat returns a chat of roughly the given length, with a unique beginning.
func distinctChat(bytes int) string {
	return strings.Replace(aChat, `"hi"`, fmt.Sprintf(`"%d %s"`, chatsMade.Add(1), strings.Repeat("sea ", bytes/4)), 1)
}

// postAndDiscard sends a chat and discards the response, which may be truncated.
func (r *running) postAndDiscard(t *testing.T, body string) {
	answer, err := r.Client.Post(r.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(body))
	if err != nil {
		t.Error(err)
		return
	}
	defer answer.Body.Close()
	io.Copy(io.Discard, answer.Body)
}

func (r *running) chatTogether(t *testing.T, count int) {
	var sending sync.WaitGroup
	for range count {
		sending.Go(func() { r.postAndDiscard(t, distinctChat(1000)) })
	}
	sending.Wait()
}

// leaveChatsOpen sends three chats, whose clients stay connected until the test ends.
func (r *running) leaveChatsOpen(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	t.Cleanup(cancel)
	for range 3 {
		clients.Go(func() {
			request, _ := http.NewRequestWithContext(ctx, http.MethodPost, r.ClientURL()+"/v1/chat/completions", strings.NewReader(distinctChat(10)))
			if answer, err := http.DefaultClient.Do(request); err == nil {
				answer.Body.Close()
			}
		})
	}
}

func spoilFile(t *testing.T, file string) {
	if err := os.WriteFile(file, []byte("[ not valid"), 0o600); err != nil {
		t.Fatal(err)
	}
}
