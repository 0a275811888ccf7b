package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/websocket"

	"kvca/bench/lab/simenvoy"
	"kvca/bench/lab/testbed"
	"kvca/bench/sim/engine"
	"kvca/proxy/tenant"
)

// setup is how the nodes and engines of a feature run. The zero value is one node without features, and two engines.
type setup struct {
	// In flags, DIR is the site's folder, which has keys.yaml, and TOKENIZER the value of
	// -tokenizer.
	flags              string
	nodeCount, clients int
	pause              time.Duration // of a client between two turns
	door               door
	header             [2]string // that clients send
	model              string    // that clients name, if it is not the engines'
	manyKeys           bool      // keys.yaml has one tenant with manyKeys keys, and each request has a random one
	manyUsers          bool      // keys.yaml has that tenant too, and each request has a random name in userHeader
	perUser            string    // that tenant's per_user, or ""
	history            bool      // the node has served some requests, and others are unfinished

	others      int  // engines that serve the model "other", beside a single one of the clients' model
	slow        bool // a request takes some milliseconds
	instant     bool // tokens come without a pause, and not one by one
	cacheTokens int
	split       bool // the first engine prefills
	protocol    engine.Protocol
	feed        eventFeed
	hidesTokens bool // the engines tokenize for no client
	gzip        bool // the engines compress their responses, though the node does not ask for that
	lmcache     bool // the engines' metrics show LMCache
	llamaCpp    bool // the engines act as llama.cpp, and ignore cache salts
	provider    bool // the engines are configured as hosted providers

	// baseline is the setup that the row is compared with. nil is one node without features.
	baseline *setup

	// These show that the feature was in use.
	sent       string   // is in each prompt that an engine gets
	most, some []string // a metric that counts most uses, and one that is above 0
}

// door is how clients reach a node.
type door uint8

const (
	tlsDoor door = iota + 1
	http2Door
	pickerDoor
)

// eventFeed is what reads the engines' KV events.
type eventFeed uint8

const (
	ownFeed eventFeed = iota + 1
	agentFeed
)

// site is a running setup. close ends all of it.
type site struct {
	setup
	kvca, dir, tokenizer string
	nodes                []*testbed.Node
	pids                 []int
	commandCPU           atomic.Int64 // in nanoseconds
	url                  string
	client               *http.Client
	unmarked             atomic.Int64 // prompts that reached an engine without the feature's changes
	closers              []func()
}

func (s *site) atClose(f func()) { s.closers = append(s.closers, f) }

func (s *site) close() {
	for _, f := range slices.Backward(s.closers) {
		f()
	}
}

// arguments splits a command line, and fills in its placeholders.
func (s *site) arguments(line string) []string {
	names := []string{"DIR", s.dir, "TOKENIZER", s.tokenizer}
	if len(s.nodes) > 0 {
		names = append(names, "ADMIN", s.nodes[0].Place.Admin)
	}
	args := strings.Fields(line)
	for i := range args {
		args[i] = strings.NewReplacer(names...).Replace(args[i])
	}
	return args
}

func (s *site) writeFile(name string, text []byte) error {
	return os.WriteFile(filepath.Join(s.dir, name), text, 0o600)
}

func (r *featureRun) openSite(ctx context.Context, cfg setup, size int) (*site, error) {
	s := &site{setup: cfg, kvca: r.env.Kvca, tokenizer: r.tokenizer}
	if err := s.open(ctx, &r.env, size); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *site) open(ctx context.Context, env *testbed.Env, size int) (err error) {
	if s.dir, err = os.MkdirTemp(env.Dir, "site-"); err != nil {
		return err
	}
	places, err := testbed.LocalPlaces(max(s.nodeCount, 1))
	if err != nil {
		return err
	}
	backends, events, errEngines := s.startEngines(ctx)
	doorFlags, errDoor := s.openDoor(places[0])
	if err := errors.Join(errEngines, errDoor, s.writeFile("keys.yaml", s.keysFile(size))); err != nil {
		return err
	}
	flags := s.flags + doorFlags
	if s.split {
		flags += " --prefill " + backends[0] + " --decode " + backends[1]
		backends = nil
	}
	if s.provider {
		if err := s.writeFile("kvca.yaml", providerConfig(backends)); err != nil {
			return err
		}
		flags += " --config DIR/kvca.yaml"
		backends = nil
	}
	switch s.feed {
	case ownFeed:
		flags += events
	case agentFeed:
		flags += " --agents-file DIR/agents --link " + places[0].Link + " --gossip " + places[0].Gossip
		if err := s.startAgent(ctx, places[0].Link, events); err != nil {
			return err
		}
	}
	cluster, err := testbed.StartCluster(ctx, testbed.ClusterConfig{
		Kvca: s.kvca, Dir: s.dir, Places: places, Backends: backends, Flags: append(s.arguments(flags), env.KvcaFlags...),
	})
	if err != nil {
		return err
	}
	s.atClose(cluster.Close)
	s.atClose(s.client.CloseIdleConnections)
	s.nodes = cluster.Nodes
	for _, n := range s.nodes {
		s.pids = append(s.pids, n.PID)
	}
	switch {
	case s.feed == ownFeed:
		return s.awaitMetric(ctx, metric("kvca_events_live"), float64(len(backends)))
	case s.feed == agentFeed:
		return errors.Join(s.awaitMetric(ctx, metric("kvca_index_sources", "state", "live"), float64(len(backends))), s.awaitLookups(ctx))
	case s.history:
		return s.makeHistory(ctx)
	}
	return nil
}

func providerConfig(urls []string) []byte {
	text := []byte("backend:\n")
	for i, url := range urls {
		text = fmt.Appendf(text, "- {id: %s, url: %q, kind: provider}\n", testbed.BackendID(i), url)
	}
	return text
}

// manyKeys is the most keys that a keys file may have.
const manyKeys = 10_000

func (s *site) keysFile(size int) []byte {
	switch {
	case s.manyKeys, s.manyUsers:
		text := fmt.Appendf(nil, "tenants:\n- name: team-0\n  per_user: {%s}\n  keys:\n", s.perUser)
		for i := range manyKeys {
			text = fmt.Appendf(text, "  - %s\n", tenant.Hash(testbed.TenantKey(i)))
		}
		return text
	case s.history && size == large:
		return testbed.KeysFile(2000)
	}
	return testbed.KeysFile(10)
}

// startEngines returns the URLs of simulated engines that take almost no time, and the flags that name their events.
func (s *site) startEngines(ctx context.Context) (urls []string, eventFlags string, err error) {
	profile := engine.Profile8B
	profile.KVTokens = cmp.Or(s.cacheTokens, 1<<21)
	profile.PairPicos, profile.PerKVToken, profile.OverheadPerToken, profile.PerPromptToken = 0, 0, 0, 1
	profile.PrefillStep, profile.DecodeStep, profile.PerSeq, profile.Overhead = 100, 100, 1, 0
	profile.MaxBatchedTokens = 1 << 18
	if !s.instant {
		profile.DecodeStep = 500 * time.Microsecond
	}
	if s.llamaCpp {
		profile.MaxSeqs = maxClients // its slots
	}
	if s.slow {
		profile.Overhead = 5 * time.Millisecond
	}
	fabric := engine.NewFabric(engine.FabricConfig{Protocol: s.protocol, TokensPerSecond: 1e9})
	for i := range max(2, 1+s.others) {
		cfg := engine.ServerConfig{Model: model, Profile: profile, MaxModelLen: 1 << 18, LlamaCpp: s.llamaCpp}
		if i > 0 && s.others > 0 {
			cfg.Model = "other"
		}
		if s.split {
			cfg.Transfer = engine.Transfer{Fabric: fabric, Role: []engine.Role{engine.RolePrefill, engine.RoleDecode}[i]}
		}
		if s.feed != 0 {
			cfg.Events = engine.Events{Endpoint: "tcp://127.0.0.1:0", Bind: true, Replay: "tcp://127.0.0.1:0"}
		}
		e := engine.NewServer(cfg)
		e.Start(ctx)
		s.atClose(e.Close)
		if err := e.OpenEvents(); err != nil {
			return nil, "", err
		}
		endpoint, replay := e.EventSockets()
		eventFlags += fmt.Sprintf(" --events %s=%s,%s", testbed.BackendID(i), endpoint, replay)
		server := httptest.NewServer(s.frontOf(e))
		s.atClose(server.Close)
		urls = append(urls, server.URL)
	}
	return urls, eventFlags, nil
}

const (
	realtimePath = "/v1/realtime"
	userHeader   = "X-User"
	// stallHeader makes an engine wait until the request's client leaves.
	stallHeader = "X-Bench-Stall"
	// recomputeHeader marks a request that must reach llama.cpp with cache_prompt: false.
	recomputeHeader = "X-Bench-Recompute"
)

// frontOf adds to an engine what the rows need of it.
func (s *site) frontOf(e *engine.Server) http.Handler {
	echo := websocket.Server{Handler: func(socket *websocket.Conn) {
		for message := ""; websocket.Message.Receive(socket, &message) == nil; {
			_ = websocket.Message.Send(socket, message) // the client notices a failure
		}
	}}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case path == realtimePath:
			echo.ServeHTTP(w, r)
		case s.hidesTokens && (path == "/tokenize" || strings.HasSuffix(path, "/render")):
			http.NotFound(w, r)
		case s.lmcache && path == "/metrics":
			fmt.Fprintln(w, "lmcache:num_retrieve_requests_total 0")
			e.ServeHTTP(w, r)
		case s.provider && path == chatAPI.path:
			if r.Header.Get(engine.AnswerTokensHeader) != "" { // a provider must not get the client's headers
				s.unmarked.Add(1)
			}
			r.Header.Set(engine.AnswerTokensHeader, strconv.Itoa(shortAnswer))
			e.ServeHTTP(w, r)
		case s.llamaCpp && path == chatAPI.path:
			body, _ := io.ReadAll(r.Body) // the engine rejects a partial body
			if r.Header.Get(recomputeHeader) != "" && !bytes.Contains(body, []byte(`"cache_prompt":false`)) {
				s.unmarked.Add(1)
			}
			// The simulated engine would use the salt. It ignores cache_prompt, so the node must also hide its cache hit.
			r.Body = io.NopCloser(bytes.NewReader(bytes.Replace(body, []byte(`"cache_salt"`), []byte(`"ignored"`), 1)))
			e.ServeHTTP(w, r)
		case s.gzip && path == chatAPI.path:
			w.Header().Set("Content-Encoding", "gzip")
			compressed := gzipResponse{w, gzip.NewWriter(w)}
			defer compressed.body.Close()
			e.ServeHTTP(compressed, r)
		case r.Header.Get(stallHeader) != "":
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice the client's leaving
			<-r.Context().Done()
		case s.sent != "" && r.Header.Get(engine.AnswerTokensHeader) != "":
			body, _ := io.ReadAll(r.Body) // the engine refuses a part
			if !bytes.Contains(body, []byte(s.sent)) {
				s.unmarked.Add(1)
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
			e.ServeHTTP(w, r)
		default:
			e.ServeHTTP(w, r)
		}
	})
}

// gzipResponse compresses a response's body.
type gzipResponse struct {
	http.ResponseWriter
	body *gzip.Writer
}

func (g gzipResponse) WriteHeader(status int) {
	g.Header().Del("Content-Length")
	g.ResponseWriter.WriteHeader(status)
}

func (g gzipResponse) Write(b []byte) (int, error) {
	g.Header().Del("Content-Length")
	return g.body.Write(b)
}

func (g gzipResponse) Flush() {
	_ = g.body.Flush() // the next write fails too
	g.ResponseWriter.(http.Flusher).Flush()
}

// openDoor sets the URL and the client by which the node at a place is reached, and returns the flags that it needs for that.
func (s *site) openDoor(at testbed.Place) (flags string, err error) {
	transport := &http.Transport{MaxIdleConnsPerHost: maxClients}
	s.url, s.client = "http://"+at.Client, &http.Client{Transport: transport}
	switch s.door {
	case tlsDoor, http2Door:
		source := httptest.NewUnstartedServer(nil) // of a certificate for 127.0.0.1, and of a client that trusts it
		source.EnableHTTP2 = s.door == http2Door
		source.StartTLS()
		source.Close()
		s.url, s.client = "https://"+at.Client, source.Client()
		key, err := x509.MarshalPKCS8PrivateKey(source.TLS.Certificates[0].PrivateKey)
		text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: source.Certificate().Raw}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
		return " --tls-cert DIR/tls.pem --tls-key DIR/tls.pem", errors.Join(err, s.writeFile("tls.pem", text))
	case pickerDoor:
		picker := at.Link // a single node leaves this port free
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
		plane, err := simenvoy.New(dial, picker, log.Printf)
		if err != nil {
			return "", err
		}
		s.atClose(plane.Close)
		envoy := httptest.NewServer(plane)
		s.atClose(envoy.Close)
		s.url = envoy.URL
		return " --picker " + picker, nil
	}
	return "", nil
}

// startAgent starts `kvca agent`, which tries the node's address until that is open.
func (s *site) startAgent(ctx context.Context, link, eventFlags string) error {
	const token = "0123456789abcdef0123456789abcdef"
	permit := fmt.Appendf(nil, "bench %s %s,%s\n", token, testbed.BackendID(0), testbed.BackendID(1))
	if err := errors.Join(s.writeFile("agents", permit), s.writeFile("token", []byte(token))); err != nil {
		return err
	}
	args := s.arguments("agent --name bench --token-file DIR/token --node " + link + eventFlags)
	agent, err := testbed.StartChild(ctx, testbed.ChildSpec{Name: "agent", Dir: s.dir, Args: append([]string{s.kvca}, args...)})
	if err == nil {
		s.atClose(agent.Close)
		s.pids = append(s.pids, agent.PID)
	}
	return err
}

// awaitLookups sends prompts until the node looks one up in the KV index. It begins that within a second of an agent's first source.
func (s *site) awaitLookups(ctx context.Context) error {
	c := &client{site: s, size: small, chance: rand.New(rand.NewPCG(0, 0))}
	_, err := testbed.Await(ctx, 5*time.Second, func(ctx context.Context) error {
		return errors.Join(idsAPI.streamed(0).do(ctx, c), s.checkMetric(ctx, metric("kvca_index_tokens_total"), 1))
	})
	return err
}

// makeHistory has the node serve some requests, and leaves others unfinished until the site closes.
func (s *site) makeHistory(ctx context.Context) error {
	const served, unfinished = 500, 50
	c := &client{site: s, size: small, chance: rand.New(rand.NewPCG(0, 0))}
	for range served {
		if err := chatAPI.whole().do(ctx, c); err != nil {
			return err
		}
	}
	stalling, leave := context.WithCancel(ctx)
	var waiting sync.WaitGroup
	s.atClose(waiting.Wait)
	s.atClose(leave)
	for range unfinished {
		req, err := http.NewRequestWithContext(stalling, http.MethodPost, s.url+chatAPI.path, bytes.NewReader(c.nextBody(chatAPI, small, false)))
		if err != nil {
			return err
		}
		req.Header = http.Header{"Content-Type": {"application/json"}, stallHeader: {"1"}, s.header[0]: {s.header[1]}}
		waiting.Go(func() { _ = s.ask(req, "", 0) }) // it ends by the client's leaving
	}
	return errors.Join(s.awaitMetric(ctx, metric("kvca_backend_active_requests"), unfinished), s.awaitMetric(ctx, metric("kvca_access_log_lines_total"), served))
}

// awaitMetric waits until a metric has reached a value. Without a metric it does nothing.
func (s *site) awaitMetric(ctx context.Context, m []string, least float64) error {
	if m == nil {
		return nil
	}
	_, err := testbed.Await(ctx, 5*time.Second, func(ctx context.Context) error { return s.checkMetric(ctx, m, least) })
	return err
}

func (s *site) checkMetric(ctx context.Context, m []string, least float64) error {
	sum, err := testbed.SumMetric(ctx, s.nodes, m[0], m[1:]...)
	if err == nil && sum < least {
		err = fmt.Errorf("%v is %v, want at least %v", m, sum, least)
	}
	return err
}

// checkUsed checks that so many uses have gone through the setup's feature.
func (s *site) checkUsed(ctx context.Context, uses int64) error {
	if n := s.unmarked.Load(); n > 0 {
		return fmt.Errorf("%d prompts have reached an engine without %s", n, cmp.Or(s.sent, "the feature's changes"))
	}
	return errors.Join(s.awaitMetric(ctx, s.most, 0.9*float64(uses)), s.awaitMetric(ctx, s.some, 1))
}

// profile writes a CPU profile of the first node while load runs.
func (s *site) profile(ctx context.Context, dir, row string, load func(time.Duration) error) error {
	const duration = 5 * time.Second
	loaded := make(chan error, 1)
	go func() { loaded <- load(duration) }()
	text, err := s.nodes[0].Profile(ctx, duration)
	return errors.Join(<-loaded, err, os.WriteFile(filepath.Join(dir, strings.ReplaceAll(row, "/", "-")+".pprof"), text, 0o600))
}
