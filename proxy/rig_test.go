package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"kvca/bench/lab/simenvoy"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/listen"
	"kvca/proxy/picker"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/tables"
	"kvca/state/blockmap"
	"kvca/state/ledger"
)

func TestMain(m *testing.M) {
	// Zeroed buffers expose any use after release, since valid JSON has no zero byte.
	intake.OnBufferRelease = func(b []byte) { clear(b) }
	answer.OnRelease = intake.OnBufferRelease
	goleak.VerifyTestMain(m)
}

// rig is the test gateway: a whole proxy in front of test engines. It runs in virtual time on an
// in-memory network, unless a test needs real sockets and passes onLoopback.
//
// When the test ends, the rig checks that the gateway has no load, no reservation and no
// unconfirmed block map entry left, and that it has logged no error.
type rig struct {
	*testing.T
	proxy    *Proxy
	pool     *backend.Pool
	router   *router.Router
	ledger   *ledger.Ledger
	blocks   *blockmap.Map
	registry *prometheus.Registry
	client   *httptest.Server // the client API; in virtual time it is also http://gateway
	admin    *httptest.Server
	engines  []*testEngine
	log      *syncBuffer
	cut      context.CancelCauseFunc // ends all requests, as a shutdown does

	// These fields are only set in virtual time.
	network *simtest.Network
	scheme  string       // URL scheme of the next engines, one of schemes
	http    *http.Client // opens a connection for each request
	servers []*http.Server
}

// testEngine is a fake engine whose responses the test controls.
type testEngine struct {
	*httptest.Server
	id     string
	model  string
	owner  string       // owned_by in its model card, which identifies the engine type
	served atomic.Int64 // requests other than probes
	serve  atomic.Pointer[http.HandlerFunc]
}

func (e *testEngine) answer(f http.HandlerFunc) { e.serve.Store(&f) }

func (e *testEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/health", "/ready":
	case "/v1/models":
		fmt.Fprintf(w, `{"object":"list","data":[{"id":%q,"object":"model","created":1,"owned_by":%q}]}`, e.model, cmp.Or(e.owner, "test"))
	case "/metrics", "/v1/metrics", "/api/ps", "/api/tags", "/v1/loads", "/model_info", "/server_info", "/version":
		http.NotFound(w, r)
	default:
		e.served.Add(1)
		(*e.serve.Load())(w, r)
	}
}

// chatAnswer is the default handler of a test engine.
func chatAnswer(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	io.WriteString(w, `{"id":"chatcmpl-1","object":"chat.completion","created":1,"model":"m","choices":[{"index":0,"message":{"role":"assistant","content":"fine"},"finish_reason":"stop"}],"usage":{"prompt_tokens":100,"completion_tokens":1,"total_tokens":101,"prompt_tokens_details":{"cached_tokens":60}}}`)
}

// saying returns a response that is valid for any API and contains text. Tests use the text to see
// what the engine received, or which engine responded.
func saying(text string) string { return asAnswer(`{"said":` + strconv.Quote(text) + `}`) }

// asAnswer adds the fields that each API's response needs to a non-empty JSON object.
func asAnswer(object string) string {
	return strings.TrimSuffix(object, "}") + `,"choices":[],"content":[],"output":[]}`
}

// rigConfig holds the proxy settings that a rigOption can change.
type rigConfig struct {
	setup.Config
	setup.Services
	lookup   *kvlookup.Config // nil for no KV index
	logLevel *slog.LevelVar
	loopback bool
}

type rigOption func(*rigConfig, *router.Config, *backend.PoolConfig)

// onLoopback gives a rig real sockets and real time.
func onLoopback(c *rigConfig, _ *router.Config, _ *poolConfig) { c.loopback = true }

// newRig starts a gateway with the engines e0, e1 and so on, which all serve the model m. It checks
// their health every 50 ms, and gives them no slow start. Call it inside inVirtualTime, or pass
// onLoopback.
func newRig(t *testing.T, engines int, options ...rigOption) *rig {
	t.Helper()
	g := &rig{T: t, log: new(syncBuffer), registry: prometheus.NewRegistry(), ledger: ledger.New()}
	cfg, rc := rigConfig{Config: setup.DefaultConfig(), logLevel: new(slog.LevelVar)}, router.DefaultConfig()
	cfg.logLevel.Set(slog.LevelDebug)
	log := slog.New(slog.NewTextHandler(g.log, &slog.HandlerOptions{Level: cfg.logLevel}))
	pc := poolConfig{HealthInterval: 50 * time.Millisecond, SlowStart: -1, Logger: log, Registerer: g.registry, Dial: g.dialFrom("gateway")}
	cfg.Logger, cfg.Registerer, rc.Registerer, cfg.DebugHeaders = log, g.registry, g.registry, true
	rc.Rand = seeded(t)
	for _, o := range options {
		o(&cfg, &rc, &pc)
	}
	if cfg.loopback {
		pc.Dial = nil
	} else {
		g.openNetwork()
	}
	g.startGateway(cfg, rc, pc)
	for i := range engines {
		g.addEngine(fmt.Sprintf("e%d", i), "m")
	}
	g.waitReady()
	t.Cleanup(g.atRest)
	return g
}

// startGateway builds the proxy as a node does, and serves its client API and its admin API.
func (g *rig) startGateway(cfg rigConfig, rc router.Config, pc poolConfig) {
	g.Helper()
	var err error
	g.blocks, err = blockmap.New(blockmap.Config{MaxBytes: 1 << 20, TTL: time.Hour})
	g.must(err)
	g.router, err = router.New(rc, tables.LocalLoads(g.ledger, "node"), g.blocks)
	g.must(err)
	g.pool, err = backend.NewPool(pc, g.router)
	g.must(err)
	g.Cleanup(g.pool.Close)
	cfg.Router, cfg.Pool = g.router, g.pool
	var index *kvlookup.Client
	if cfg.lookup != nil {
		cfg.lookup.Pool = g.pool
		index, err = kvlookup.New(*cfg.lookup)
		g.must(err)
		cfg.KVIndex = index
	}
	g.proxy, err = New(cfg.Config, cfg.Services)
	g.must(err)
	g.must(g.proxy.RegisterState(g.registry, g.blocks, g.ledger))

	requests, cut := context.WithCancelCause(context.Background())
	g.cut = cut
	g.client = g.startListener(g.proxy, cfg.Logger, func(s *httptest.Server) {
		s.Config.BaseContext = func(net.Listener) context.Context { return requests }
	})
	g.admin = g.startListener(NewAdmin(AdminConfig{Proxy: g.proxy, Map: g.blocks, Ledger: g.ledger, Gatherer: g.registry, KVIndex: index}), cfg.Logger)
}

func (g *rig) must(err error) {
	g.Helper()
	if err != nil {
		g.Fatal(err)
	}
}

func seeded(t *testing.T) func() uint64 {
	seed := longtest.Seed(t)
	var mu sync.Mutex
	source := rand.New(rand.NewPCG(seed, 0))
	return func() uint64 {
		mu.Lock()
		defer mu.Unlock()
		return source.Uint64()
	}
}

// startListener serves h as a node's listener does, until the test ends.
func (g *rig) startListener(h http.Handler, log *slog.Logger, edits ...func(*httptest.Server)) *httptest.Server {
	asNode := func(s *httptest.Server) {
		s.Config = NewHTTPServer(h, log)
		s.Listener = listen.NewListener(s.Listener, listen.Config{Name: "listen"})
	}
	s := g.startServer(h, append([]func(*httptest.Server){asNode}, edits...)...)
	g.Cleanup(s.Close)
	return s
}

func (g *rig) addEngine(id, model string) *testEngine {
	g.Helper()
	return g.startEngine(backend.Config{ID: id}, &testEngine{id: id, model: model})
}

// startEngine serves e, and adds it as a backend with this configuration.
func (g *rig) startEngine(c backend.Config, e *testEngine) *testEngine {
	g.Helper()
	e.answer(chatAnswer)
	e.Server = g.startServer(e)
	g.Cleanup(func() {
		e.CloseClientConnections()
		e.Close()
	})
	g.engines = append(g.engines, e)
	c.URL = e.URL
	if err := g.pool.Add(c); err != nil {
		g.Fatal(err)
	}
	return e
}

func (g *rig) waitReady() {
	g.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := g.pool.WaitReady(ctx); err != nil {
		g.Fatal(err)
	}
	for _, e := range g.engines {
		g.await("engine "+e.id+" available", func() bool { return g.facts(e.id).Standing() == fleet.Available })
	}
}

func (g *rig) facts(id string) *fleet.Backend {
	for _, b := range g.pool.All() {
		if b.ID == id {
			return b
		}
	}
	g.Fatalf("no backend %s", id)
	return nil
}

// await waits up to 10 s for a condition.
func (g *rig) await(what string, ok func() bool) {
	g.Helper()
	for end := time.Now().Add(10 * time.Second); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			g.Fatalf("waited in vain: %s", what)
		}
	}
}

// atRest checks that nothing was leaked.
func (g *rig) atRest() {
	g.await("no request in flight", func() bool { return g.proxy.InFlight() == 0 })
	if held := g.ledger.Held(); held != 0 {
		g.Errorf("%d reservations leaked", held)
	}
	for _, b := range g.pool.All() {
		if load := g.ledger.Load(b.Number); load != (ledger.Load{}) {
			g.Errorf("load %+v left on %s", load, b.ID)
		}
	}
	if n := g.blocks.Stats().Tentative; n != 0 {
		g.Errorf("%d tentative locations leaked", n)
	}
	if q := g.proxy.env.Queue; q != nil && len(q.Usage()) > 0 {
		g.Errorf("leases leaked: %v", q.Usage())
	}
	if used := g.proxy.intake.BodyBytes(); used != 0 {
		g.Errorf("%d bytes of the body budget leaked", used)
	}
	if text := g.log.String(); strings.Contains(text, "level=ERROR") {
		g.Errorf("an error was logged:\n%s", text)
	}
}

func (g *rig) post(path, body string, header ...string) *http.Response {
	g.Helper()
	resp, err := g.try(path, body, header...)
	if err != nil {
		g.Fatalf("POST %s: %v", path, err)
	}
	return resp
}

func (g *rig) try(path, body string, header ...string) (*http.Response, error) {
	req, err := http.NewRequest(http.MethodPost, g.client.URL+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	return g.client.Client().Do(req)
}

// expect posts and checks the status; it returns the body.
func (g *rig) expect(status int, path, body string, header ...string) string {
	g.Helper()
	resp := g.post(path, body, header...)
	text := read(g, resp)
	if resp.StatusCode != status {
		g.Fatalf("POST %s: status %d, want %d; body %s", path, resp.StatusCode, status, text)
	}
	return text
}

func read(t testing.TB, resp *http.Response) string {
	t.Helper()
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatalf("read answer: %v (after %q)", err, b)
	}
	return string(b)
}

// chat returns a chat body with the given messages. The roles alternate, starting with "user".
func chat(messages ...string) string {
	type message struct {
		Role    string `json:"role"`
		Content string `json:"content"`
	}
	list := []message{}
	for i, text := range messages {
		list = append(list, message{[]string{"user", "assistant"}[i%2], text})
	}
	b, _ := json.Marshal(map[string]any{"model": "m", "messages": list})
	return string(b)
}

// long returns a pseudo-random text of n bytes that is unique to the seed.
func long(seed, n int) string {
	r := rand.New(rand.NewPCG(uint64(seed), 7))
	b := make([]byte, n)
	for i := range b {
		b[i] = "abcdefghijklmnopqrstuvwxyz      "[r.IntN(32)]
	}
	return string(b)
}

// codeOf returns the stable code of an error response, in OpenAI's or Anthropic's format.
func codeOf(t testing.TB, body string) string {
	t.Helper()
	var e struct {
		Error struct{ Code, Message string }
	}
	if err := json.Unmarshal([]byte(body), &e); err != nil || e.Error.Message == "" {
		t.Fatalf("not an error object: %s", body)
	}
	return e.Error.Code
}

type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// hangUp closes the connection of a request without an answer.
func hangUp(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	conn, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		panic(err)
	}
	conn.(*net.TCPConn).SetLinger(0)
	conn.Close()
}

func status(code int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
		fmt.Fprintf(w, `{"error":{"message":"engine says %d","type":"x","param":null,"code":%d}}`, code, code)
	}
}

type (
	poolConfig = backend.PoolConfig
)

func prefixes(list ...string) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range list {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

// dialGateway opens a connection to the client API.
func (g *rig) dialGateway() (net.Conn, error) {
	address := g.client.Listener.Addr().String()
	if g.network == nil {
		return net.Dial("tcp", address)
	}
	return g.network.Host("client").Dial(g.Context(), address)
}

// startServer serves h on the rig's network. The edits apply before the server starts. The caller
// closes it.
func (g *rig) startServer(h http.Handler, edits ...func(*httptest.Server)) *httptest.Server {
	s := g.unstartedServer(h)
	for _, edit := range edits {
		edit(s)
	}
	s.Start()
	if g.network != nil {
		s.Client().Transport.(*http.Transport).DialContext = g.dialFrom("client")
	}
	return s
}

func (g *rig) unstartedServer(h http.Handler) *httptest.Server {
	if g.network == nil {
		return httptest.NewUnstartedServer(h)
	}
	if g.client == nil {
		return &httptest.Server{Listener: g.listen("gateway"), Config: &http.Server{Handler: h}}
	}
	port, err := g.network.Host("servers").Listen(0)
	g.must(err)
	return &httptest.Server{Listener: port, Config: &http.Server{Handler: h}}
}

// dataPlane is a simulated Envoy and the endpoint picker that it calls.
type dataPlane struct {
	*simenvoy.Plane
	server *picker.Server
}

// behindDataPlane is inVirtualFleet for clients that reach engines through a data plane.
func behindDataPlane(t *testing.T, name string, test func(*rig, *dataPlane), options ...rigOption) {
	inVirtualFleet(t, name, func(f *rig) {
		server, err := picker.New(picker.Config{
			Pick: f.proxy.Pick, Refused: f.proxy.NoteRefusedStream, Guard: f.proxy.Guard, Ready: f.proxy.Ready, WriteIdle: func() time.Duration { return time.Minute },
		})
		f.must(err)
		defer server.Close()
		go server.Serve(f.listen("picker"))
		envoy, err := simenvoy.New(f.network.Host("envoy").Dial, "picker:80", f.Errorf)
		f.must(err)
		defer envoy.Close()
		plane := &dataPlane{Plane: envoy, server: server}
		f.serve(f.listen("envoy"), &http.Server{Handler: plane})
		f.cut = server.CutRequests
		f.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return f.dialFrom("client")(ctx, network, "envoy:80")
		}
		test(f, plane)
		f.atRest() // checks for leaks before the picker connection closes
	}, options...)
}

// wire records what an engine is sent, byte by byte.
type wire struct {
	net.Listener
	mu    sync.Mutex
	conns []*bytes.Buffer
}

func (w *wire) Accept() (net.Conn, error) {
	c, err := w.Listener.Accept()
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	all := new(bytes.Buffer)
	w.conns = append(w.conns, all)
	return &recorded{c, w, all}, nil
}

type recorded struct {
	net.Conn
	wire *wire
	all  *bytes.Buffer
}

func (c *recorded) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.wire.mu.Lock()
	defer c.wire.mu.Unlock()
	c.all.Write(b[:n])
	return n, err
}

// newWireRig is a gateway in front of one engine whose connections are recorded.
func newWireRig(t *testing.T, options ...rigOption) (*rig, *wire) {
	t.Helper()
	g := newRig(t, 0, append(options, onLoopback)...)
	e := &testEngine{id: "e0", model: "m"}
	e.answer(chatAnswer)
	e.Server = httptest.NewUnstartedServer(e)
	w := &wire{Listener: e.Listener}
	e.Listener = w
	e.Start()
	t.Cleanup(func() {
		e.CloseClientConnections()
		e.Close()
	})
	g.engines = append(g.engines, e)
	if err := g.pool.Add(backend.Config{ID: e.id, URL: e.URL}); err != nil {
		t.Fatal(err)
	}
	g.waitReady()
	return g, w
}

// wireRequest is a request as the engine received it, parsed as strictly as possible.
type wireRequest struct {
	line   string
	header []string
	body   string
}

func (r *wireRequest) has(name string) bool {
	return slices.ContainsFunc(r.header, func(line string) bool {
		return len(line) > len(name) && strings.EqualFold(line[:len(name)+1], name+":")
	})
}

func (r *wireRequest) values(name string) (values []string) {
	for _, line := range r.header {
		if n, v, _ := strings.Cut(line, ": "); strings.EqualFold(n, name) {
			values = append(values, v)
		}
	}
	return values
}

// take returns the client requests that the engine has received since the last call.
func (w *wire) take(t *testing.T) (requests []wireRequest) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		for c.Len() > 0 {
			r := readWire(t, c)
			switch r.line {
			case "GET /health HTTP/1.1", "GET /v1/models HTTP/1.1", "GET /metrics HTTP/1.1":
			default:
				requests = append(requests, r)
			}
		}
	}
	return requests
}

// readWire parses one request from the stream. Any ambiguity fails the test, since the gateway
// wrote the request.
func readWire(t *testing.T, stream *bytes.Buffer) wireRequest {
	t.Helper()
	head, rest, ok := bytes.Cut(stream.Bytes(), []byte("\r\n\r\n"))
	if !ok {
		t.Errorf("the engine was sent half a request: %q", stream.Bytes())
		stream.Reset()
		return wireRequest{}
	}
	lines := strings.Split(string(head), "\r\n")
	r := wireRequest{line: lines[0], header: lines[1:]}
	for _, line := range lines {
		if strings.ContainsAny(line, "\r\n\x00") || line != strings.TrimSpace(line) && !strings.HasSuffix(line, ": ") {
			t.Errorf("the engine was sent the line %q", line)
		}
	}
	for _, name := range append(intake.HopByHop, "HTTP2-Settings") {
		if r.has(name) {
			t.Errorf("the engine was sent the header %s", name)
		}
	}
	size := 0
	switch lengths := r.values("Content-Length"); len(lengths) {
	case 0:
	case 1:
		var err error
		if size, err = strconv.Atoi(lengths[0]); err != nil || size > len(rest) {
			t.Errorf("the engine was sent the length %q and %d bytes", lengths[0], len(rest))
			size = len(rest)
		}
	default:
		t.Errorf("the engine was sent the lengths %q", lengths)
	}
	r.body = string(rest[:size])
	stream.Next(len(head) + 4 + size)
	return r
}

// raw sends bytes to the gateway, and returns the status of each response until the gateway closes
// the connection or goes silent.
func (g *rig) raw(payload string) (statuses []int) {
	g.Helper()
	conn, err := g.dialGateway()
	if err != nil {
		g.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, payload); err != nil {
		g.Logf("the gateway took not all: %v", err)
	}
	answers := bufio.NewReader(conn)
	for {
		wait := 5 * time.Second // at least one response is expected
		if len(statuses) > 0 {
			wait = 150 * time.Millisecond
		}
		conn.SetReadDeadline(time.Now().Add(wait))
		resp, err := http.ReadResponse(answers, nil)
		if err != nil {
			return statuses
		}
		io.Copy(io.Discard, resp.Body)
		if resp.StatusCode != http.StatusContinue {
			statuses = append(statuses, resp.StatusCode)
		}
	}
}

// The tests build HTTP/2 frames themselves, since a client library would not send invalid ones.
const (
	h2Preface  = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	h2Data     = 0
	h2Headers  = 1
	h2Reset    = 3
	h2Settings = 4
	h2Ping     = 6
	h2GoAway   = 7
	h2Window   = 8
	h2Continue = 9

	h2EndStream  = 1
	h2EndHeaders = 4
)

func h2Frame(kind, flags byte, stream uint32, payload string) string {
	b := []byte{byte(len(payload) >> 16), byte(len(payload) >> 8), byte(len(payload)), kind, flags}
	return string(binary.BigEndian.AppendUint32(b, stream)) + payload
}

// h2Fields encodes header fields without compression.
func h2Fields(pairs ...string) string {
	var b []byte
	for i := 0; i < len(pairs); i += 2 {
		b = append(b, 0) // a literal that is not indexed
		for _, text := range pairs[i : i+2] {
			if n := len(text); n < 127 {
				b = append(b, byte(n))
			} else {
				b = append(b, 127)
				for n -= 127; n >= 128; n >>= 7 {
					b = append(b, byte(n)|0x80)
				}
				b = append(b, byte(n))
			}
			b = append(b, text...)
		}
	}
	return string(b)
}

// h2Read returns the next frame.
func h2Read(r io.Reader) (kind, flags byte, stream uint32, payload []byte, err error) {
	var head [9]byte
	if _, err = io.ReadFull(r, head[:]); err != nil {
		return
	}
	payload = make([]byte, int(head[0])<<16|int(head[1])<<8|int(head[2]))
	_, err = io.ReadFull(r, payload)
	return head[3], head[4], binary.BigEndian.Uint32(head[5:]), payload, err
}

// h2Ended reads until the stream or the connection has ended. answered reports whether response
// headers arrived.
func h2Ended(r io.Reader, stream uint32) (answered bool, err error) {
	for {
		kind, flags, s, _, err := h2Read(r)
		switch {
		case err != nil || kind == h2GoAway:
			return answered, err
		case s != stream:
		case kind == h2Reset:
			return answered, nil
		case kind == h2Headers || kind == h2Data:
			answered = true
			if flags&h2EndStream != 0 {
				return answered, nil
			}
		}
	}
}
