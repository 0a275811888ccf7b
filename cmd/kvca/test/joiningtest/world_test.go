package joiningtest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
	"kvca/proxy/status/clusterstatus"
)

func TestMain(m *testing.M) {
	// The first call to signal.Notify starts goroutines that never end. They must not belong to a
	// synctest bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	simtest.RunAndCheckLeaks(m)
}

const (
	adminToken = "the-token-of-the-admin-api-0123456789"
	// editTime is how long an edit may take until it is active on all nodes. The source needs up to
	// 4 s to notice it.
	editTime = 5 * time.Second
)

type settings = nodetest.Config

type world struct {
	t       *testing.T
	network *simtest.Network
	client  *http.Client
	// seeds are the hosts in each node's --join. common are the settings of all nodes; a nil value leaves a key out.
	seeds  []string
	common settings

	mu      sync.Mutex
	nodes   map[string]*gateway
	servers []*http.Server
	visits  []visit
}

// visit is a chat that has reached an engine.
type visit struct {
	engine, body string
	identity     string // the values of the headers that could identify the client
}

func inWorld(t *testing.T, seed uint64, test func(*world)) {
	simtest.Test(t, func(t *testing.T) {
		w := &world{t: t, network: simtest.NewNetwork(seed), nodes: map[string]*gateway{}, seeds: []string{"a", "b", "c"}}
		w.network.SetStreams(time.Millisecond, time.Millisecond/2)
		transport := nodetest.NewTransport(w.network.Host("client"))
		transport.DisableKeepAlives = true
		w.client = &http.Client{Transport: transport, Timeout: 20 * time.Second}
		w.common = settings{
			"cluster_secret_file": w.write("secret", strings.Repeat("s", 32)), "admin_token_file": w.write("token", adminToken),
			"max_index_bytes": "1MiB", "max_kv_index_bytes": "1MiB",
		}
		defer func() {
			for _, g := range w.running() {
				g.kill()
			}
			for _, server := range w.servers {
				server.Close()
			}
			w.network.Close()
			time.Sleep(time.Hour)
		}()
		test(w)
	})
}

func (w *world) write(name string, content any) string {
	return nodetest.WriteFile(w.t.Name()+"/"+name, content)
}

// keys writes a keys file in which each tenant has nodetest.Key.
func (w *world) keys(tenants ...string) string { return w.keysOf("", tenants...) }

// keysOf is like keys, but writes a separate file for one node.
func (w *world) keysOf(node string, tenants ...string) string {
	list := []settings{}
	for _, name := range tenants {
		list = append(list, settings{"name": name, "keys": []string{nodetest.KeyHash(name)}, "cache_salt": "salt-of-" + name})
	}
	return w.write(node+"keys.yaml", settings{"tenants": list})
}

// With these words in a chat, an engine takes slowTime, or responds with 503.
const (
	slowly, inVain = "slowly", "in vain"
	slowTime       = 15 * time.Second
)

// engine starts a fake engine, and returns its entry in a list of backends. It rejects requests
// without its key, if it has one.
func (w *world) engine(id, model, key string) settings {
	server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		switch {
		case key != "" && strings.HasPrefix(r.URL.Path, "/v1") && r.Header.Get("Authorization") != "Bearer "+key:
			http.Error(out, `{"error":"Unauthorized"}`, http.StatusUnauthorized)
		case r.URL.Path == "/health":
		case r.URL.Path == "/v1/models":
			fmt.Fprintf(out, `{"data":[{"id":%q}]}`, model)
		case r.URL.Path == "/v1/chat/completions":
			body, _ := io.ReadAll(r.Body)
			w.mu.Lock()
			w.visits = append(w.visits, visit{id, string(body), r.Header.Get("X-Tenant") + r.Header.Get("Authorization") + r.Header.Get("Cookie")})
			w.mu.Unlock()
			if strings.Contains(string(body), slowly) {
				time.Sleep(slowTime)
			}
			if strings.Contains(string(body), inVain) {
				http.Error(out, "overloaded", http.StatusServiceUnavailable)
				return
			}
			out.Header().Set("Content-Type", "application/json")
			io.WriteString(out, `{"choices":[{"message":{"content":"ok"},"finish_reason":"stop"}],"usage":{"prompt_tokens":5,"completion_tokens":1}}`)
		default:
			http.NotFound(out, r)
		}
	})}
	url, err := nodetest.Serve(w.network.Host(id), 0, server)
	if err != nil {
		w.t.Fatal(err)
	}
	w.servers = append(w.servers, server)
	return settings{"id": id, "url": url}
}

func (w *world) engines(ids ...string) (list []settings) {
	for _, id := range ids {
		list = append(list, w.engine(id, "m", ""))
	}
	return list
}

// takeVisits returns the visits since the last call.
func (w *world) takeVisits() []visit {
	w.mu.Lock()
	defer w.mu.Unlock()
	visits := w.visits
	w.visits = nil
	return visits
}

// gateway is one node from its start to its stop.
type gateway struct {
	w    *world
	name string
	file settings // as it was last written by startOn or reconfigure
	log  simtest.Log
	stop context.CancelFunc
	done chan struct{}
}

// configure writes a node's file, and returns its path.
func (w *world) configure(name string, own settings) string {
	return w.write(name+".yaml", w.fileOf(name, own))
}

// reconfigure changes some keys of the file that the node has started with.
func (g *gateway) reconfigure(changes settings) {
	maps.Copy(g.file, changes)
	g.w.write(g.name+".yaml", g.file)
}

func (w *world) fileOf(name string, own settings) settings {
	var seeds []*simtest.Host
	for _, seed := range w.seeds {
		seeds = append(seeds, w.network.Host(seed))
	}
	file := nodetest.NewConfig(w.network.Host(name), seeds...)
	maps.Copy(file, w.common)
	maps.Copy(file, own)
	maps.DeleteFunc(file, func(_ string, value any) bool { return value == nil })
	return file
}

// start returns as soon as the node's ports are open.
func (w *world) start(name string, own settings) *gateway {
	return w.startOn(name, own, node.NewOn)
}

func (w *world) startOn(name string, own settings, newOn func(node.Network, *config.Settings, *slog.Logger) (*node.Node, error)) *gateway {
	time.Sleep(1234567 * time.Nanosecond) // so that no two nodes have the same boot time, or timers that fire together
	g := &gateway{w: w, name: name, file: w.fileOf(name, own), done: make(chan struct{})}
	file := w.configure(name, own)
	n, err := nodetest.Open(newOn, w.network.Host(name), file, slog.New(slog.NewTextHandler(&g.log, nil)), nil)
	if err != nil {
		w.t.Fatal(err)
	}
	n.EnableReload(config.Sources{File: file}, new(slog.LevelVar))
	ctx, stop := context.WithCancel(context.Background())
	g.stop = stop
	go func() {
		defer close(g.done)
		_ = n.Run(ctx) // Run fails when the host is killed
	}()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[name] = g
	return g
}

// skewedHost is a host whose clock is off.
type skewedHost struct {
	simtest.NodeNetwork
	skew time.Duration
}

func (h skewedHost) Now() time.Time { return time.Now().Add(h.skew) }

// startSkewed is start on a host whose clock is ahead, or behind if skew is negative.
func (w *world) startSkewed(name string, own settings, skew time.Duration) *gateway {
	return w.startOn(name, own, func(network node.Network, s *config.Settings, log *slog.Logger) (*node.Node, error) {
		return node.NewOn(skewedHost{network.(simtest.NodeNetwork), skew}, s, log)
	})
}

// startReady also waits until the node is ready.
func (w *world) startReady(name string, own settings) *gateway {
	w.t.Helper()
	g := w.start(name, own)
	w.await(name+" is ready", 6*time.Second, g.isReady)
	return g
}

func (w *world) running() (list []*gateway) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(w.nodes)) {
		list = append(list, w.nodes[name])
	}
	return list
}

func (g *gateway) kill() {
	g.w.network.Host(g.name).Kill()
	g.leave()
}

func (g *gateway) leave() {
	g.w.mu.Lock()
	delete(g.w.nodes, g.name)
	g.w.mu.Unlock()
	g.stop()
	<-g.done
}

func (w *world) await(what string, limit time.Duration, done func() bool) (took time.Duration) {
	w.t.Helper()
	began := time.Now()
	for !done() {
		if time.Since(began) > limit {
			w.t.Fatalf("waited %v in vain until %s", limit, what)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return time.Since(began)
}

// call sends a request to the node. The status is 0 if there is no response. header alternates
// between names and values.
func (g *gateway) call(method, portAndPath, token string, body io.Reader, header ...string) (status int, text string) {
	r, _ := http.NewRequest(method, "http://"+g.w.network.Host(g.name).IP().String()+portAndPath, body)
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Add(header[i], header[i+1])
	}
	answer, err := g.w.client.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer answer.Body.Close()
	read, _ := io.ReadAll(answer.Body)
	return answer.StatusCode, string(read)
}

const chatPath = "/v1/chat/completions"

func chatBody(model, text string) string {
	return fmt.Sprintf(`{"model":%q,"priority":1,"messages":[{"role":"user","content":%q}]}`, model, text)
}

// chat sends a chat with the tenant's key, or without a key if tenant is "", and returns the
// status.
func (g *gateway) chat(tenant, model string) int {
	key := ""
	if tenant != "" {
		key = nodetest.Key(tenant)
	}
	status, _ := g.call(http.MethodPost, nodetest.ClientPort+chatPath, key, strings.NewReader(chatBody(model, "hi")))
	return status
}

func (g *gateway) wantChat(tenant, model string, want int) {
	g.w.t.Helper()
	if got := g.chat(tenant, model); got != want {
		g.w.t.Errorf("%s answers %d to the tenant %q for %s, want %d; its log:\n%s", g.name, got, tenant, model, want, g.log.String())
	}
}

// accepts reports whether the node accepts the tenant's key, or no key if tenant is "". The request
// does not reach an engine.
func (g *gateway) accepts(tenant string) bool {
	key := ""
	if tenant != "" {
		key = nodetest.Key(tenant)
	}
	status, _ := g.call(http.MethodGet, nodetest.ClientPort+"/v1/models", key, nil)
	return status == http.StatusOK
}

func (g *gateway) isReady() bool {
	status, _ := g.call(http.MethodGet, nodetest.AdminPort+"/readyz", "", nil)
	return status == http.StatusOK
}

func (g *gateway) admin(method, path string, into any) {
	g.w.t.Helper()
	status, text := g.call(method, nodetest.AdminPort+path, adminToken, nil)
	if status/100 != 2 || into != nil && json.Unmarshal([]byte(text), into) != nil {
		g.w.t.Fatalf("%s %s at %s: %d %s", method, path, g.name, status, text)
	}
}

func (g *gateway) status() (s clusterstatus.Status) {
	g.w.t.Helper()
	g.admin(http.MethodGet, "/cluster/status", &s)
	return s
}

func (g *gateway) inForce() (f node.InForce) {
	g.w.t.Helper()
	g.admin(http.MethodGet, "/config?changed=true", &f)
	return f
}

func (g *gateway) backendIDs() string {
	var ids []string
	for _, b := range g.status().Backends {
		ids = append(ids, b.ID)
	}
	slices.Sort(ids)
	return strings.Join(ids, " ")
}

func (g *gateway) wantBackends(when, want string) {
	g.w.t.Helper()
	if got := g.backendIDs(); got != want {
		g.w.t.Errorf("%s, %s has the backends %q, want %q", when, g.name, got, want)
	}
}

// finding returns the problem and the advice of the first finding of a kind, or "".
func (g *gateway) finding(kind string) string {
	for _, f := range g.status().Findings {
		if f.Kind == kind {
			return f.Problem + " " + f.Advice
		}
	}
	return ""
}

func (w *world) wantIn(what, text string, parts ...string) {
	w.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			w.t.Errorf("%s lacks %q: %q", what, part, text)
		}
	}
}

func (g *gateway) wantWell() {
	g.w.t.Helper()
	if s := g.status(); s.Summary.Level != "well" {
		g.w.t.Errorf("%s says %+v, with the findings %+v", g.name, s.Summary.Problems, s.Findings)
	}
}
