package proxy

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/reserve"
)

const chatPath = "/v1/chat/completions"

var protocols = map[string]engine.Protocol{
	"pull": engine.NIXLPull, "push": engine.NIXLPush, "push before 0.36": engine.NIXLPushByRequestID,
	"sglang": engine.SGLangRooms, "mooncake": engine.Mooncake,
}

// splitRig is a gateway that splits whatever it can, in front of simulated engines that check it.
// Backends whose ID begins with p prefill, the others decode. One whose ID ends in "ranks" has three.
type splitRig struct {
	*rig
	fabric  *engine.Fabric
	servers map[string]*httptest.Server
	stop    map[string]func()

	mu     sync.Mutex
	faults map[byte][]fault // for the next requests, by the first letter of the backend
	calls  []*engineCall
	open   int // calls that have not ended
}

// fault serves a request in place of the engine.
type fault func(w http.ResponseWriter, r *http.Request, engine http.Handler)

// engineCall is one request that reached an engine.
type engineCall struct {
	http.ResponseWriter
	backend, body string
	header        http.Header
	wrote         syncBuffer
}

func (c *engineCall) Write(b []byte) (int, error) { c.wrote.Write(b); return c.ResponseWriter.Write(b) }
func (c *engineCall) Flush()                      { c.ResponseWriter.(http.Flusher).Flush() }

// kind is P or D for a leg, and plain for a whole request.
func (c *engineCall) kind() string {
	if strings.Contains(c.body, `"kv_transfer_params"`) || strings.Contains(c.body, `"bootstrap_room"`) {
		return strings.ToUpper(c.backend[:1])
	}
	return "plain"
}

func alwaysSplit(_ *rigConfig, rc *router.Config, pc *poolConfig) {
	rc.Split.Mode, pc.HealthInterval = reserve.SplitAlways, time.Hour
}

func withLease(d time.Duration) rigOption {
	return func(c *rigConfig, _ *router.Config, _ *poolConfig) { c.KVLease = d }
}

func newSplitRig(t *testing.T, protocol engine.Protocol, ids string, options ...rigOption) *splitRig {
	g := &splitRig{
		rig:    newRig(t, 0, append([]rigOption{alwaysSplit}, options...)...),
		fabric: engine.NewFabric(engine.FabricConfig{Protocol: protocol}), servers: map[string]*httptest.Server{}, stop: map[string]func(){},
	}
	for id := range strings.FieldsSeq(ids) {
		c, transfer := backend.Config{ID: id, Role: "decode"}, engine.Transfer{Fabric: g.fabric, Role: engine.RoleDecode}
		if id[0] == 'p' {
			c.Role, transfer.Role = "prefill", engine.RolePrefill
		}
		if protocol == engine.SGLangRooms {
			c.Role = "" // the engine says it
		}
		ranks := 1
		if strings.HasSuffix(id, "ranks") {
			ranks = 3
		}
		e := engine.NewServer(engine.ServerConfig{Model: "m", Speedup: 200, Transfer: transfer, Ranks: ranks})
		e.Start(t.Context())
		g.servers[id] = g.startServer(g.record(id, e))
		g.stop[id] = sync.OnceFunc(e.Close)
		t.Cleanup(func() { g.kill(id); g.servers[id].Close() })
		c.URL = g.servers[id].URL
		if protocol == engine.Mooncake {
			c.BootstrapPort, _ = strconv.Atoi(c.URL[strings.LastIndex(c.URL, ":")+1:])
		}
		if err := g.pool.Add(c); err != nil {
			t.Fatal(err)
		}
		g.await(id+" available", func() bool { return g.facts(id).Standing() == fleet.Available })
		if protocol == engine.Mooncake {
			g.await(id+"'s connector", func() bool { return g.pool.Of(g.facts(id)).Status().KVTransfer == dialect.TransferMooncake })
		}
	}
	return g
}

func (g *splitRig) kill(id string) {
	g.servers[id].Listener.Close()
	g.servers[id].CloseClientConnections()
	g.stop[id]()
}

// record notes an engine's requests, and applies the faults. Each request has a connection of its
// own, unless it asks otherwise, so that a fault is not taken for a stale connection.
func (g *splitRig) record(id string, e http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			e.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if r.Header.Get("X-Reuse") == "" {
			w.Header().Set("Connection", "close")
		}
		call, serve := &engineCall{ResponseWriter: w, backend: id, body: string(body), header: r.Header}, fault(works)
		g.mu.Lock()
		if list := g.faults[id[0]]; len(list) > 0 {
			serve, g.faults[id[0]] = list[0], list[1:]
		}
		g.calls, g.open = append(g.calls, call), g.open+1
		g.mu.Unlock()
		defer func() { g.mu.Lock(); g.open--; g.mu.Unlock() }()
		serve(call, r, e)
	}
}

func (g *splitRig) fail(prefill, decode []fault) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.faults = map[byte][]fault{'p': prefill, 'd': decode}
}

// settle checks that nothing is left of the requests so far, and returns what the engines got.
func (g *splitRig) settle() (calls []*engineCall) {
	g.Helper()
	g.atRest()
	g.await("no leg alone", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		calls, g.calls = append(calls, g.calls...), nil
		return g.open == 0
	})
	if g.fabric.Stats().Violations > 0 {
		g.Fatal(g.fabric.Check())
	}
	return calls
}

func kinds(calls []*engineCall) string {
	var list []string
	for _, c := range calls {
		list = append(list, c.kind())
	}
	return strings.Join(list, " ")
}

// wroteIt reports whether the text is what an engine answered to anything but a prefill leg, with or without
// its event of usage.
func wroteIt(calls []*engineCall, text string) bool {
	return slices.ContainsFunc(calls, func(c *engineCall) bool {
		return c.kind() != "P" && (c.wrote.String() == text || eventWithoutChoices.ReplaceAllString(c.wrote.String(), "") == text)
	})
}

var eventWithoutChoices = regexp.MustCompile(`data: .*"choices":\[\].*\n\n`)

func splitChat(seed int, stream bool) string {
	return withMembers(chat(long(seed, 3000)), fmt.Sprintf(`"max_tokens":6,"stream":%t`, stream))
}

func withMembers(body, members string) string { return "{" + members + "," + body[1:] }

func works(w http.ResponseWriter, r *http.Request, e http.Handler) { e.ServeHTTP(w, r) }

func refuses(code int) fault {
	return func(w http.ResponseWriter, r *http.Request, _ http.Handler) { status(code)(w, r) }
}

func breaks(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

func hangs(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() }

func slowBy(d time.Duration) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		ctx, cancel := context.WithTimeout(r.Context(), d)
		defer cancel()
		if <-ctx.Done(); r.Context().Err() == nil {
			e.ServeHTTP(w, r)
		}
	}
}

// rewrites lets the engine work, and changes its answer.
func rewrites(change func(string) string) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		whole := httptest.NewRecorder()
		e.ServeHTTP(whole, r)
		w.Header().Set("Content-Type", whole.Header().Get("Content-Type"))
		w.WriteHeader(whole.Code)
		io.WriteString(w, change(whole.Body.String()))
	}
}

func replaces(old, with string) fault {
	return rewrites(func(s string) string { return strings.Replace(s, old, with, 1) })
}

// breaksAfter sends a share of the engine's answer.
func breaksAfter(share float64) fault {
	return func(w http.ResponseWriter, r *http.Request, e http.Handler) {
		rewrites(func(s string) string { return s[:int(share*float64(len(s)))] })(w, r, e)
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	}
}

// failsInStream is vLLM's chat stream after a lost transfer.
func failsInStream(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
	w.Header().Set("Content-Type", "text/event-stream")
	io.WriteString(w, `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}`+"\n\n")
	w.(http.Flusher).Flush()
	time.Sleep(5 * time.Millisecond) // so that the gateway reads the events one by one
	io.WriteString(w, `data: {"error":{"message":"Internal server error","code":500}}`+"\n\ndata: [DONE]\n\n")
}
