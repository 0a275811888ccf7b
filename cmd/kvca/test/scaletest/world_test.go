package scaletest

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

const (
	model = "m"
	// settleTime lets the nodes find each other and probe the engines.
	settleTime = 4 * time.Second
	// An engine restarts every restartEvery, and is down for restartTime.
	restartEvery = 5 * time.Second
	restartTime  = 2 * time.Second
)

// world is one run of a scenario. Its goroutines end with its process.
type world struct {
	scenario
	network  *simtest.Network
	client   *http.Client
	gateways []*gateway
	began    time.Time // when the clients started
	// scrapes and probes count the nodes' own requests to engines. Scrapes are probes too.
	scrapes, probes atomic.Int64

	mu        sync.Mutex
	engines   []*nodetest.Engine
	lost      engine.Stats // the sums of the engines that were restarted
	exchanges []*exchange
}

// gateway is a node, as its load balancer sees it.
type gateway struct {
	clients, admin string // HOST:PORT
	// These two are nil for a real node.
	host     *simtest.Host
	stop     context.CancelFunc
	isKilled atomic.Bool
}

func newWorld(s scenario) *world {
	w := &world{scenario: s, network: simtest.NewNetwork(s.Seed)}
	w.network.SetStreams(100*time.Microsecond, 25*time.Microsecond)
	w.client = &http.Client{Transport: nodetest.NewTransport(w.network.Host("client"))}
	var backends []map[string]string
	for i := range s.Engines {
		w.engines = append(w.engines, w.startEngine(i))
		backends = append(backends, map[string]string{"id": w.engineHost(i).Name(), "url": w.engines[i].URL})
	}
	w.startNodes(backends)
	time.Sleep(settleTime)
	w.began = time.Now()
	return w
}

func (w *world) now() time.Duration { return time.Since(w.began) }

func (w *world) engineHost(i int) *simtest.Host { return w.network.Host(fmt.Sprint("gpu-", i)) }

func (w *world) startEngine(i int) *nodetest.Engine {
	return must(nodetest.StartEngine(w.engineHost(i), nodetest.EngineConfig{ServerConfig: w.engineConfig(i), Wrap: w.countProbes}))
}

func (s *scenario) engineConfig(i int) engine.ServerConfig {
	profile := must(engine.ProfileNamed(s.Profile))
	profile.KVTokens = s.KVTokens
	profile.BlockTokens = 64
	profile.MaxSeqs = 256
	return engine.ServerConfig{Model: model, Profile: profile, Seed: uint64(i) << 48, Speedup: 1 / float64(max(s.Slowness, 1))}
}

func (w *world) countProbes(e *engine.Server) http.Handler {
	return http.HandlerFunc(func(to http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			w.probes.Add(1)
		}
		if r.URL.Path == "/metrics" {
			w.scrapes.Add(1)
		}
		e.ServeHTTP(to, r)
	})
}

// sharedConfig returns the settings that all nodes have in common. write creates an additional
// file, and returns its path.
func (s *scenario) sharedConfig(backends []map[string]string, write func(name, text string) string) nodetest.Config {
	shared := nodetest.Config{"backend": backends, "admin_token_file": write("admin.token", nodetest.Key("admin"))}
	maps.Copy(shared, s.Settings)
	var tenants []map[string]any
	for _, l := range s.Loads {
		if l.Class > 0 {
			tenant := map[string]any{"name": l.Name, "class": l.Class, "keys": []string{nodetest.KeyHash(l.Name)}}
			maps.Copy(tenant, l.Tenant)
			tenants = append(tenants, tenant)
		}
	}
	if len(tenants) > 0 {
		shared["keys_file"] = write("keys.yaml", nodetest.Config{"tenants": tenants}.YAML())
	}
	return shared
}

func (w *world) startNodes(backends []map[string]string) {
	shared := w.sharedConfig(backends, func(name, text string) string { return nodetest.WriteFile(name, text) })
	var seeds []*simtest.Host
	var regions [2][]*simtest.Host
	for i := range w.Nodes {
		host := w.network.Host(fmt.Sprint("gw-", i))
		ip := host.IP().String()
		w.gateways = append(w.gateways, &gateway{host: host, clients: ip + nodetest.ClientPort, admin: ip + nodetest.AdminPort})
		if w.Nodes > 1 && i < 3 {
			seeds = append(seeds, host)
		}
		regions[i%2] = append(regions[i%2], host)
	}
	w.network.SetRegions(w.Distance, regions[:]...)
	for _, g := range w.gateways {
		file := nodetest.NewConfig(g.host, seeds...)
		maps.Copy(file, shared)
		n := must(nodetest.Open(node.NewOn, g.host, nodetest.WriteFile(g.host.Name()+".yaml", file), nil, w.adjustSettings))
		var ctx context.Context
		ctx, g.stop = context.WithCancel(context.Background())
		go n.Run(ctx)
		time.Sleep(21234567 * time.Nanosecond) // so that the nodes' timers differ
	}
}

func (s *scenario) adjustSettings(settings *config.Settings) {
	if s.HasOwnProbes {
		settings.Pool.OnObservation = func(string, []byte) {}
	}
}

// restartEngines restarts one engine after another, until the run ends.
func (w *world) restartEngines() {
	for i := 0; ; i = (i + 1) % w.Engines {
		w.mu.Lock()
		old := w.engines[i]
		w.mu.Unlock()
		w.engineHost(i).Kill()
		old.Close()
		time.Sleep(restartTime)
		started := w.startEngine(i)
		w.mu.Lock()
		addStats(&w.lost, old)
		w.engines[i] = started
		w.mu.Unlock()
		time.Sleep(restartEvery - restartTime)
	}
}

// killScheduler kills the node that has admitted the most queued requests.
func (w *world) killScheduler() {
	var scheduler *gateway
	most := 0.0
	for g, metrics := range w.readNodes() {
		if turns := metrics["kvca_queue_turns_total"]; turns > most {
			scheduler, most = g, turns
		}
	}
	scheduler.isKilled.Store(true)
	scheduler.host.Kill()
	scheduler.stop()
}

// must ends the process at an error.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
