package admissiontest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"kvca/bench/engine"
	"kvca/bench/simtest"
	"kvca/cmd/kvca/config"
	"kvca/cmd/kvca/node"
	"kvca/internal/memfiles"
)

const (
	model   = "m"
	adapter = "m-adapter"
	// settleTime lets the nodes find each other and read the engines.
	settleTime = 6 * time.Second
)

type object = map[string]any

// world is one run of a draw. Its goroutines end with its process.
type world struct {
	draw
	mode      string
	network   *simtest.Network
	client    *http.Client
	servers   []*engine.Server
	addresses []string  // of the nodes
	start     time.Time // of the batches

	mu        sync.Mutex
	exchanges []*exchange
}

func newWorld(d draw, mode string) *world {
	w := &world{draw: d, mode: mode, network: simtest.NewNetwork(d.seed)}
	w.network.SetStreams(250*time.Microsecond, 60*time.Microsecond)
	host := w.network.Host("client")
	dial := func(ctx context.Context, _, to string) (net.Conn, error) { return host.Dial(ctx, to) }
	w.client = &http.Client{Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 4096, DisableCompression: true}}
	if d.fleet.inLockstep {
		w.fleet.Lockstep = &engine.Lockstep{Shared: 0.72} // as engine.ProfileDeepSeekV3Rank asks
	}
	var backends []object
	fabric := engine.NewFabric(engine.FabricConfig{})
	for i := range d.fleet.engines + d.fleet.prefillEngines {
		backends = append(backends, w.startEngine(i, fabric))
	}
	w.startNodes(backends)
	w.start = time.Now().Add(settleTime + seconds(max(-d.chats.from, 0)))
	return w
}

// now is in seconds from the batches' start.
func (w *world) now() float64 { return time.Since(w.start).Seconds() }

func (w *world) sleepUntil(second float64) { time.Sleep(time.Until(w.start.Add(seconds(second)))) }

// startEngine returns the engine's entry in the nodes' settings.
func (w *world) startEngine(number int, fabric *engine.Fabric) object {
	id, cfg := fmt.Sprint("gpu-", number), w.fleet.ServerConfig
	switch {
	case number < w.fleet.withAdapter:
		cfg.Models = []string{adapter}
	case number >= w.fleet.engines:
		cfg.Transfer = engine.Transfer{Fabric: fabric, Role: engine.RolePrefill}
	case w.fleet.prefillEngines > 0:
		cfg.Transfer = engine.Transfer{Fabric: fabric, Role: engine.RoleDecode}
	}
	cfg.Owners = w.tenants()
	server := engine.NewServer(cfg)
	server.Start(context.Background())
	w.servers = append(w.servers, server)
	host := w.network.Host(id)
	entry := object{"id": id, "url": fmt.Sprintf("http://%s:8000", host.IP())}
	if cfg.Transfer.Fabric != nil {
		entry["role"] = cfg.Transfer.Role
	}
	if w.fleet.inLockstep {
		entry["lockstep"] = "ranks"
	}
	mux := http.NewServeMux()
	mux.Handle("/", server)
	switch w.fleet.kind {
	case gaugesOnly:
		mux.Handle("/metrics", withoutCounters(server))
	case noMetrics:
		mux.HandleFunc("/metrics", http.NotFound)
		mux.HandleFunc("/load", http.NotFound)
		if w.holdsRoles() {
			mux.Handle("/v1/models", withOtherFrontend(server))
		}
		entry["slots"] = cfg.Profile.MaxSeqs
		entry["cache_tokens"] = cfg.Profile.KVTokens
	}
	go http.Serve(must(host.Listen(8000)), mux)
	return entry
}

func withoutCounters(metrics http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		page := httptest.NewRecorder()
		metrics.ServeHTTP(page, r)
		for line := range strings.Lines(page.Body.String()) {
			if !strings.Contains(line, "_total") {
				io.WriteString(w, line)
			}
		}
	}
}

// withOtherFrontend lists the models as a frontend does whose role says nothing of the prefill. vLLM's usual one sends the role with the
// first token, even a hidden one. Without metrics the gateway has only that sign, so an engine that holds its role must not claim that name.
func withOtherFrontend(models http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		list := httptest.NewRecorder()
		models.ServeHTTP(list, r)
		io.WriteString(w, strings.ReplaceAll(list.Body.String(), `"owned_by":"vllm"`, `"owned_by":"vllm-frontend-rs"`))
	}
}

func (w *world) startNodes(backends []object) {
	var peers []string
	for i := range w.nodes {
		peers = append(peers, w.network.Host(fmt.Sprint("gw-", i)).IP().String()+":7946")
	}
	settings := object{"backend": backends, "keys_file": w.writeKeys(), "gossip": "off", "max_index_bytes": "32MiB"}
	settings["admin_token_file"] = writeFile("admin.token", keyOf("admin"))
	if w.fleet.split != "" {
		settings["split"] = w.fleet.split
	}
	if w.mode == withAuto || w.mode == withGenerousGoal {
		settings["max_active"] = "auto"
	}
	if settings["max_active"] != nil && !w.isLight() {
		settings["queue_wait"] = "10m"
		settings["queue_size"] = 8192
	}
	for i := range w.nodes {
		w.startNode(fmt.Sprint("gw-", i), settings, peers)
		time.Sleep(123456789 * time.Nanosecond) // so that the nodes' timers differ
	}
}

func (w *world) startNode(name string, settings object, peers []string) {
	host := w.network.Host(name)
	ip := host.IP().String()
	settings["node_name"] = name
	settings["listen"] = ip + ":8080"
	settings["admin"] = ip + ":8081"
	if len(peers) > 1 {
		settings["gossip"] = ip + ":7946"
		settings["link"] = ip + ":7947"
		settings["join"] = peers
	}
	cfg := must(config.Load(config.Sources{File: writeFile(name+".yaml", asJSON(settings))}))
	n := must(node.NewOn(simtest.NodeNetwork{Host: host}, cfg, slog.New(slog.DiscardHandler)))
	go func() { panic(fmt.Sprint(name, " has ended: ", n.Run(context.Background()))) }()
	w.addresses = append(w.addresses, ip+":8080")
}

// tenants returns their names, those of the batches first.
func (w *world) tenants() (names []string) {
	for _, b := range w.batches {
		names = append(names, b.tenant)
	}
	if w.scenario == withChats {
		names = append(names, chatTenant)
	}
	return names
}

func (w *world) writeKeys() (path string) {
	var tenants []object
	for i, name := range w.tenants() {
		tenant := object{"name": name, "class": 1, "keys": []string{fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(keyOf(name))))}}
		if name != chatTenant {
			tenant["class"] = 9
			tenant["weight"] = w.batches[i].weight
		} else if w.mode == withGenerousGoal || w.isLight() {
			tenant["time_per_token"] = "10s"
		} else if w.chats.goal > 0 {
			tenant["time_per_token"] = w.chats.goal.String()
		}
		tenants = append(tenants, tenant)
	}
	return writeFile("keys.yaml", asJSON(object{"tenants": tenants}))
}

func keyOf(tenant string) string { return tenant + "-0123456789abcdef0123456789abcdef" }

// writeFile keeps the file in this process's memory.
func writeFile(name, text string) (path string) {
	path = filepath.Join(os.TempDir(), "kvca-in-memory", name)
	memfiles.Write(path, text)
	return path
}

func asJSON(v any) string { return string(must(json.Marshal(v))) }

// must ends the process at an error.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
