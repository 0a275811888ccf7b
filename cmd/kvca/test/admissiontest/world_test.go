package admissiontest

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

const (
	model   = "m"
	adapter = "m-adapter"
	// settleTime lets the nodes find each other and probe the engines.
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
	w.client = &http.Client{Transport: nodetest.NewTransport(w.network.Host("client"))}
	if d.fleet.inLockstep {
		w.fleet.Lockstep = &engine.Lockstep{Shared: 0.72} // as engine.ProfileDeepSeekV3Rank requires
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

// startEngine starts an engine, and returns its backend entry for the nodes' settings.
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
	e := must(nodetest.StartEngine(w.network.Host(id), nodetest.EngineConfig{ServerConfig: cfg, Port: 8000, Wrap: w.asKindOfFleet}))
	w.servers = append(w.servers, e.Server)
	entry := object{"id": id, "url": e.URL}
	if cfg.Transfer.Fabric != nil {
		entry["role"] = cfg.Transfer.Role
	}
	if w.fleet.inLockstep {
		entry["lockstep"] = "ranks"
	}
	if w.fleet.kind == noMetrics {
		entry["slots"] = cfg.Profile.MaxSeqs
		entry["cache_tokens"] = cmp.Or(w.fleet.loggedTokens, cfg.Profile.KVTokens)
	}
	return entry
}

// asKindOfFleet hides the metrics and endpoints that the fleet's kind of engine does not have.
func (w *world) asKindOfFleet(server *engine.Server) http.Handler {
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
	}
	return mux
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

// withOtherFrontend makes /v1/models identify a frontend whose role event says nothing about the
// prefill. vLLM's usual frontend sends the role with the first token, even a hidden one. Without
// metrics, that is the gateway's only sign that prefill has ended, so an engine that delays the
// role must not identify itself as the usual frontend.
func withOtherFrontend(models http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		list := httptest.NewRecorder()
		models.ServeHTTP(list, r)
		io.WriteString(w, strings.ReplaceAll(list.Body.String(), `"owned_by":"vllm"`, `"owned_by":"vllm-frontend-rs"`))
	}
}

func (w *world) startNodes(backends []object) {
	var hosts, peers []*simtest.Host
	for i := range w.nodes {
		hosts = append(hosts, w.network.Host(fmt.Sprint("gw-", i)))
	}
	if w.nodes > 1 {
		peers = hosts
	}
	settings := object{"backend": backends, "keys_file": w.writeKeys(), "max_index_bytes": "32MiB"}
	settings["admin_token_file"] = nodetest.WriteFile("admin.token", nodetest.Key("admin"))
	if w.fleet.split != "" {
		settings["split"] = w.fleet.split
	}
	switch w.mode {
	case withAuto, withGenerousGoal:
		settings["max_active"] = "auto"
	case noQueue, chatsAlone:
		settings["max_active"] = 0
	}
	if settings["max_active"] == "auto" && !w.isLight() {
		settings["queue_wait"] = "10m"
		settings["queue_size"] = 8192
	}
	for _, host := range hosts {
		file := nodetest.NewConfig(host, peers...)
		maps.Copy(file, settings)
		n := must(nodetest.Open(node.NewOn, host, nodetest.WriteFile(host.Name()+".yaml", file), nil, nil))
		go func() { panic(fmt.Sprint(host.Name(), " has ended: ", n.Run(context.Background()))) }()
		w.addresses = append(w.addresses, host.IP().String()+nodetest.ClientPort)
		time.Sleep(123456789 * time.Nanosecond) // so that the nodes' timers differ
	}
}

// tenants returns the tenants' names, with the batches first.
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
		tenant := object{"name": name, "class": 1, "keys": []string{nodetest.KeyHash(name)}}
		if name != chatTenant {
			tenant["class"] = 9
			tenant["weight"] = w.batches[i].weight
		} else if w.mode == withGenerousGoal || w.isLight() {
			tenant["time_per_token"] = "10s"
		} else if w.chats.goal > 0 {
			tenant["time_per_token"] = w.chats.goal.String()
		}
		if w.hasNoClasses {
			delete(tenant, "class")
		}
		tenants = append(tenants, tenant)
	}
	return nodetest.WriteFile("keys.yaml", object{"tenants": tenants})
}

func asJSON(v any) string { return string(must(json.Marshal(v))) }

// must ends the process at an error.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
