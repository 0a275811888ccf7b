package combinations

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

const (
	enginePort = 8000
	// cacheTokens is the size of a KV cache that holds about three agents.
	cacheTokens = 12_000
	stepTime    = 100 * time.Millisecond
)

// slowProfile makes a response take seconds in only a few steps, because each simulated step costs
// real time.
var slowProfile = engine.Profile{
	Name: "slow", PrefillStep: stepTime, DecodeStep: stepTime, PerPromptToken: 150 * time.Microsecond,
	KVTokens: cacheTokens, TokenBytes: 128 << 10, BlockTokens: 64, MaxBatchedTokens: 8192, MaxSeqs: 64,
}

// engineHost runs a simulated engine, and records the requests that reach it.
type engineHost struct {
	*engineSpec
	w    *world
	host *simtest.Host
	// front is the proxy in front of the engine, or nil.
	front *http.Server
	// busy is set during a fault, so that no second fault starts.
	busy atomic.Bool

	// w.mu guards these.
	server     *engine.Server // nil while the engine is down
	httpServer *http.Server
	stop       func()
	removed    bool // removed from the nodes' settings
	commands   []time.Duration
}

// visit is one arrival of a client's request at an engine.
type visit struct {
	engine *engineHost
	span
	header http.Header
	body   []byte
	status int
	answer []byte
	// whole is true if the handler returned while the connection was still open.
	whole bool
}

func (v *visit) String() string {
	return fmt.Sprintf("%s %v status %d whole %t %.160q", v.engine.id, v.span, v.status, v.whole, v.answer[max(len(v.answer)-160, 0):])
}

func (e *engineHost) start() {
	cfg := engine.ServerConfig{
		Model: e.model, Models: e.adapters, Profile: e.profile, MaxModelLen: e.context, Ranks: e.ranks, MarkEnds: true,
		Attention: e.attention, CPUTier: e.cpuTier,
		Seed: uint64(e.host.IP().As4()[3]) << 48, // so that no two engines generate the same ID
	}
	if e.sglang {
		cfg.SGLang = new(engine.SGLang)
	}
	if e.events {
		cfg.Events = engine.Events{Endpoint: "tcp://*:5557", Replay: "tcp://*:5657"}
	}
	if e.role != "" {
		cfg.Transfer = engine.Transfer{Fabric: e.w.fabric, Role: e.role}
	}
	started, err := nodetest.StartEngine(e.host, nodetest.EngineConfig{ServerConfig: cfg, Port: enginePort, Wrap: e.observe, IdleTimeout: 5 * time.Second})
	e.w.must(err)
	e.w.locked(func() {
		e.server, e.httpServer = started.Server, started.HTTP
		e.stop = started.Close
	})
}

// kill ends the engine's process, if it runs.
func (e *engineHost) kill() {
	var stop func()
	e.w.locked(func() { stop, e.stop, e.server = e.stop, nil, nil })
	if stop != nil {
		e.host.Kill()
		stop()
	}
}

// order sends a request directly to the engine, bypassing the network, and returns the response
// body.
func (e *engineHost) order(method, path, body string) []byte {
	var server *engine.Server
	e.w.locked(func() { server = e.server })
	answer := httptest.NewRecorder()
	if server != nil {
		server.ServeHTTP(answer, httptest.NewRequest(method, path, strings.NewReader(body)))
	}
	return answer.Body.Bytes()
}

// requestMark matches the request number that a client appends to its prompt.
var requestMark = regexp.MustCompile(`^#(\d+)#`)

func (e *engineHost) observe(server *engine.Server) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		if r.URL.Path != "/query" && !e.takesKey(r) { // Mooncake's bootstrap server has no key
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		v := e.noteArrival(r, body)
		if r.URL.Path == e.lacks {
			r.URL.Path = "/missing"
		}
		if v == nil {
			server.ServeHTTP(w, r)
			return
		}
		defer e.w.locked(func() { v.to = e.w.now() })
		server.ServeHTTP(&visitWriter{w, e.w, v}, r)
		e.w.locked(func() { v.whole = r.Context().Err() == nil && e.server == server })
	})
}

// noteArrival records a visit. It returns nil for a request that the gateway itself made, such as a
// probe.
func (e *engineHost) noteArrival(r *http.Request, body []byte) *visit {
	w := e.w
	w.mu.Lock()
	defer w.mu.Unlock()
	if isFlush(r.URL.Path) {
		e.commands = append(e.commands, w.now())
	}
	if strings.HasPrefix(r.URL.Path, "/abort_request") { // a frozen engine receives the abort long after the node has timed out
		w.incidents = append(w.incidents, &incident{aborting, "", span{w.now(), w.now()}})
	}
	number := r.Header.Get(numberHeader)
	if at := bytes.LastIndex(body, []byte(" #")); at >= 0 {
		if mark := requestMark.FindSubmatch(body[at+1:]); mark != nil {
			number = string(mark[1])
		}
	}
	n, err := strconv.Atoi(number)
	if err != nil || idSignature.ReplaceAllString(w.requests[n].path, "") != r.URL.Path { // the gateway may send the same prompt to /tokenize
		return nil
	}
	if own, err := strconv.Atoi(r.Header.Get(numberHeader)); err == nil && w.requests[own].repeats == w.requests[n] {
		n = own
	}
	v := &visit{engine: e, span: span{w.now(), forever}, header: r.Header, body: body}
	w.requests[n].visits = append(w.requests[n].visits, v)
	return v
}

type visitWriter struct {
	http.ResponseWriter
	w *world
	v *visit
}

func (o *visitWriter) Unwrap() http.ResponseWriter { return o.ResponseWriter }

func (o *visitWriter) WriteHeader(status int) {
	o.w.locked(func() { o.v.status = status })
	o.ResponseWriter.WriteHeader(status)
}

func (o *visitWriter) Write(b []byte) (int, error) {
	o.w.locked(func() { o.v.answer = append(o.v.answer, b...) })
	return o.ResponseWriter.Write(b)
}
