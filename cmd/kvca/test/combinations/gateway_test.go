package combinations

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"kvca/bench/lab/simenvoy"
	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/test/nodetest"
	"kvca/cmd/kvca/test/simtest"
)

const (
	clientPort  = nodetest.ClientPort
	adminPort   = nodetest.AdminPort
	trustedPort = ":8082"
	pickerPort  = ":9002"

	adminToken     = "the-token-of-the-admin-api-0123456789"
	keysFile       = "keys.yaml"
	copiedKeysFile = "copied-keys.yaml"
	backendsFile   = "backends.yaml"
)

// gateway is one node from its start to its stop, with the Envoy that uses its picker.
type gateway struct {
	index     int
	name      string
	log       simtest.Log
	envoy     string // HOST:PORT
	stop      context.CancelFunc
	done      chan struct{}
	accessLog simtest.Log

	// world.mu guards these.
	ready, stopping, killed bool
	metrics                 string // the final metrics; "" if the node stopped early
}

func nodeName(index int) string { return fmt.Sprint("gw-", index) }

// nodeSettings adds a node's own settings to those that were drawn.
func (s *scenario) nodeSettings(index int, address func(host string) string) map[string]any {
	host := address(nodeName(index))
	settings := map[string]any{
		"node-name": nodeName(index), "listen": host + clientPort, "admin": host + adminPort, "trusted-listen": host + trustedPort,
		"admin-token-file": folder + "admin.token", "access-log": "-",
		"gossip": "off", "max-index-bytes": "4MiB", "max-kv-index-bytes": "16MiB",
	}
	if s.nodes > 1 {
		var peers []string
		for i := range s.nodes {
			peers = append(peers, address(nodeName(i))+nodetest.GossipPort)
		}
		settings["gossip"], settings["link"], settings["join"] = host+nodetest.GossipPort, host+nodetest.LinkPort, peers
		settings["insecure-cluster"] = s.settings["cluster-secret-file"] == nil
	}
	if s.has("picker") {
		settings["picker"], settings["picker-open"] = host+pickerPort, s.has("engine-key")
	}
	if len(s.tenants) > 0 && !s.has("late-keys") {
		settings["keys-file"] = folder + keysFile
	}
	if s.has("state") {
		settings["state-dir"] = filepath.Join(s.stateRoot, nodeName(index))
	}
	if !s.has("discovery") {
		settings["backend"] = nil // see writeFiles
	}
	maps.Copy(settings, s.settings)
	if s.has("joined-nodes") && index > 0 {
		s.keepOnlyHostsOwn(settings)
	}
	return settings
}

// writeFiles writes the nodes' configuration files. Running nodes reload them.
func (w *world) writeFiles() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.allSettings = append(w.allSettings, maps.Clone(w.settings))
	if len(w.allSettings) == 1 {
		w.writeFixedFiles()
	}
	backends := []map[string]any{}
	for _, e := range w.fleet {
		if !e.removed {
			backends = append(backends, e.entry())
		}
	}
	nodetest.WriteFile(backendsFile, backends)
	for i := range w.nodes {
		file := map[string]any{}
		for option, value := range w.nodeSettings(i, w.address) {
			if option == "backend" {
				value = backends
			}
			file[strings.ReplaceAll(option, "-", "_")] = value
		}
		nodetest.WriteFile(nodeName(i)+".yaml", file)
	}
}

func (w *world) writeFixedFiles() {
	nodetest.WriteFile("admin.token", adminToken)
	for name, content := range w.files {
		nodetest.WriteFile(name, content)
	}
	keys := map[string]any{}
	var named []*tenantSpec
	for _, t := range w.tenants {
		if t.Name == "" {
			keys["anonymous"] = t
		} else {
			named = append(named, t)
		}
	}
	keys["tenants"] = named
	nodetest.WriteFile(keysFile, keys)
	nodetest.WriteFile(copiedKeysFile, keys)
}

// entry returns the engine's backend entry for the nodes' configuration.
func (e *engineHost) entry() map[string]any {
	entry := map[string]any{"id": e.id, "url": fmt.Sprintf("http://%s:%d", e.frontHost().IP(), enginePort)}
	if e.role != "" {
		entry["role"] = string(e.role)
	}
	if e.role != "" && e.w.protocol == engine.Mooncake {
		entry["kv_transfer"], entry["bootstrap_port"] = "mooncake", enginePort
	}
	maps.Copy(entry, e.keys)
	return entry
}

// startGateway starts a node as kvca serve does.
func (w *world) startGateway(index int) *gateway {
	g := &gateway{index: index, name: nodeName(index), done: make(chan struct{})}
	file, level := nodetest.Path(g.name+".yaml"), new(slog.LevelVar)
	log := slog.New(slog.NewTextHandler(&g.log, &slog.HandlerOptions{Level: level}))
	n, err := nodetest.Open(node.NewOn, w.network.Host(g.name), file, log, func(settings *config.Settings) {
		settings.Telemetry.AccessLog.Output = &g.accessLog
		settings.Router.Rand = simtest.NewSource(newDice(w.seed, g.name).Uint64()).Uint64
		level.Set(settings.LogLevel)
	})
	w.must(err)
	n.EnableReload(config.Sources{File: file}, level)
	closeEnvoy := w.startEnvoy(g)
	ctx, stop := context.WithCancel(context.Background())
	g.stop = stop
	w.servers.Go(func() {
		if err := n.Run(ctx); err != nil && ctx.Err() == nil {
			w.fail(promiseNoPanic, "%s has ended: %v", g.name, err)
		}
		close(g.done)
		time.Sleep(time.Second) // let clients read their last bytes
		closeEnvoy()
	})
	w.locked(func() { w.gateways = append(w.gateways, g) })
	return g
}

func (w *world) startEnvoy(g *gateway) (stop func()) {
	if !w.has("picker") {
		return func() {}
	}
	host := w.network.Host("envoy")
	plane, err := simenvoy.New(host.Dial, w.address(g.name)+pickerPort, func(format string, args ...any) { w.fail(promiseAnswer, format, args...) })
	w.must(err)
	port, err := host.Listen(0)
	w.must(err)
	g.envoy = port.Addr().String()
	server := &http.Server{Handler: plane}
	w.servers.Go(func() { server.Serve(port) })
	return func() {
		server.Close()
		plane.Close()
	}
}

// running lists the nodes that have been ready and have not begun to stop.
func (w *world) running() (list []*gateway) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.gateways {
		if g.ready && !g.stopping {
			list = append(list, g)
		}
	}
	return list
}

// awaitReady waits until the nodes that have just started are ready, and see each other.
func (w *world) awaitReady() {
	var all []*gateway
	w.locked(func() { all = w.gateways })
	for _, g := range all {
		starting := false
		w.locked(func() { starting = !g.ready && !g.stopping })
		if !starting {
			continue
		}
		if !w.await(time.Minute, func() bool { return w.status(g).whole(w.nodes) }) {
			w.fail(promiseService, "%s is not ready among its peers after a minute: %+v", g.name, w.status(g))
		}
		w.locked(func() { g.ready = true })
	}
}

// await reports whether done became true within limit.
func (w *world) await(limit time.Duration, done func() bool) bool {
	pause := 100 * time.Millisecond
	for end := w.now() + limit; !done(); pause *= 2 {
		if w.now() > end {
			return false
		}
		time.Sleep(min(pause, limit/10))
	}
	return true
}

func (w *world) stopGateways() {
	for _, g := range w.gateways {
		g.stop()
	}
	for _, g := range w.gateways {
		<-g.done
	}
}
