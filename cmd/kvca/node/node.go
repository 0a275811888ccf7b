package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"kvca/cmd/kvca/config"
	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/proxy/discovery"
	"kvca/proxy/dns"
	"kvca/proxy/engine/events"
	"kvca/proxy/engine/tokens"
	"kvca/proxy/kvlookup"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/kvindex"
	"kvca/state/ledger"
)

// Node is one gateway with all its parts: make it with New, give it its life
// with Run. Its listeners are open from the beginning, so addresses with port 0
// are known, and an address that is taken is an error before anything runs.
type Node struct {
	settings *config.Settings
	log      *slog.Logger

	front    front
	watchers watchers

	metrics   *prometheus.Registry
	names     *dns.Resolver // of backends and peers
	locations *blockmap.Map
	loads     *ledger.Ledger
	peers     *peers // nil for a node that has none
	router    *router.Router
	pool      *backend.Pool
	proxy     *proxy.Proxy
	services  proxy.Services // of the proxy, filled as they are opened
	health    http.Handler   // answers /healthz and /readyz, whoever asks
	index     *kvindex.Index
	prompts   *tokens.Service
	knowledge *kvlookup.Client
	reader    *events.Reader
	engines   []*embedded

	keeper *discovery.Reconciler // nil where backends are not looked for

	// live are the settings in force: settings, but for what a reload has changed.
	live       atomic.Pointer[config.Settings]
	reloadFrom *config.Sources // nil without EnableReload
	level      *slog.LevelVar  // likewise
	reloads    *prometheus.CounterVec

	boot     uint64        // of this run of the process
	failed   chan error    // what the listeners and the cluster ended with
	started  chan struct{} // closed when the configured backends are known
	draining atomic.Bool
	close    sync.Once
}

// New assembles a node, which leaves s as it is. The caller runs it, or closes
// it.
func New(s *config.Settings, log *slog.Logger) (*Node, error) {
	own := *s
	n := &Node{
		settings: &own, log: log, boot: uint64(time.Now().UnixNano()),
		failed: make(chan error, maxListeners+1), started: make(chan struct{}),
	}
	n.live.Store(n.settings)
	for _, step := range []func() error{n.openMetrics, n.openNames, n.openFront, n.openEngines, n.openState, n.openPeers, n.assemble} {
		if err := step(); err != nil {
			n.Close()
			return nil, err
		}
	}
	return n, nil
}

func (n *Node) openMetrics() error {
	n.metrics = prometheus.NewRegistry()
	n.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	n.reloads = promauto.With(n.metrics).NewCounterVec(prometheus.CounterOpts{
		Name: "kvca_config_reload_total", Help: "Reloads of the configuration by result: ok, error.",
	}, []string{"result"})
	for _, result := range []string{"ok", "error"} {
		n.reloads.WithLabelValues(result) // an alert on the first one needs the zero before it
	}
	return nil
}

// openNames makes what looks up the names of backends and peers.
func (n *Node) openNames() error {
	n.names = dns.New(dns.Config{Logger: n.log, Registerer: n.metrics})
	return nil
}

func (n *Node) openEngines() error {
	for i := range n.settings.Simulate {
		e, err := newEmbedded(i, n.settings)
		if err != nil {
			return err
		}
		n.engines = append(n.engines, e)
	}
	return nil
}

// openState makes the core.
func (n *Node) openState() (err error) {
	n.loads = ledger.New()
	if n.locations, err = blockmap.New(n.settings.BlockMap); err != nil {
		return err
	}
	n.services.Queue = tenant.NewQueue(n.settings.Access.Queue, n.metrics)
	n.index, err = kvindex.New(kvindex.Config{Key: n.settings.Proxy.Key, MaxBytes: n.settings.Index.MaxBytes})
	return err
}

// assemble makes the parts around the core, outwards.
func (n *Node) assemble() (err error) {
	s := n.settings
	s.Router.Registerer, s.Pool.Registerer, n.services.Registerer = n.metrics, n.metrics, n.metrics
	s.Pool.Logger, n.services.Logger = n.log, n.log
	s.Pool.Resolver = n.names
	if n.router, err = router.New(s.Router, n.routerLoads(), n.routerLocations()); err != nil {
		return err
	}
	n.openReader()
	if n.pool, err = n.openPool(); err != nil {
		return err
	}
	if err = n.openKnowledge(); err != nil {
		return err
	}
	n.services.Limiter = tenant.NewLimiter(n.quotas(), n.metrics)
	if err = n.openWatchers(); err != nil {
		return err
	}
	n.services.Router, n.services.Pool = n.router, n.pool
	if n.proxy, err = proxy.New(s.Proxy, n.services); err != nil {
		return err
	}
	if err = n.openDiscovery(); err != nil {
		return err
	}
	if n.peers != nil {
		n.services.Queue.Share(n.peers.queue, n.proxy.Room)
	}
	if err = n.proxy.RegisterState(n.metrics, n.locations, n.loads); err != nil {
		return err
	}
	if n.peers != nil {
		if err = n.proxy.RegisterCluster(n.metrics, n.peers); err != nil {
			return err
		}
	}
	return n.openAdmin()
}

// openDiscovery makes what finds backends, where there is something to look at.
func (n *Node) openDiscovery() error {
	var sources []discovery.Source
	for _, spec := range n.settings.Discover {
		source, err := discovery.Parse(spec, discovery.Options{Logger: n.log})
		if err != nil {
			return fmt.Errorf("--discover: %w", err)
		}
		sources = append(sources, source)
	}
	if len(sources) > 0 {
		n.keeper = discovery.NewReconciler(n.pool, sources, n.log, n.metrics)
		n.keeper.DrainTimeout = n.settings.DrainTimeout
	}
	return nil
}

// openAdmin makes the admin API and begins to serve it. Clients wait for openClients.
func (n *Node) openAdmin() error {
	n.health = proxy.NewAdmin(n.adminConfig())
	guarded, err := n.guard(n.health)
	if err != nil {
		return err
	}
	n.front.of("admin").startup.open(withHealth(guarded, n.health))
	return nil
}

// openClients begins to serve clients.
func (n *Node) openClients() {
	close(n.started)
	n.front.of("listen").startup.open(withHealth(n.proxy, n.health))
	if l := n.front.of("trusted-listen"); l != nil {
		l.startup.open(withHealth(n.proxy.Trusted(), n.health))
	}
}

func (n *Node) adminConfig() proxy.AdminConfig {
	c := proxy.AdminConfig{
		Proxy: n.proxy, Map: n.locations, Ledger: n.loads, Gatherer: n.metrics,
		KVIndex: n.knowledge, Live: n.watchers.live, Awaits: n.awaits, Draining: n.draining.Load, Boot: bootName(n.boot),
		Client: n.shown("listen"), Admin: n.shown("admin"),
	}
	if n.peers != nil {
		c.Cluster = n.peers
	}
	return c
}

// awaits is whether it is still looked for the first backends.
func (n *Node) awaits() bool {
	select {
	case <-n.started:
		return n.keeper != nil && !n.keeper.Ready()
	default:
		return true
	}
}

// bootName is how people see the number of a process's run.
func bootName(boot uint64) string { return strconv.FormatUint(boot, 10) }

// shown is a listener's address as others may use it, as far as is known.
func (n *Node) shown(flag string) string {
	address := n.front.of(flag).Addr().String()
	host := n.settings.Cluster.Advertise
	if _, port, err := net.SplitHostPort(address); err == nil && host != "" && config.IsUnspecified(address) {
		return net.JoinHostPort(host, port)
	}
	return address
}

// Run serves until ctx ends, then drains, and returns when nothing of the node
// is left. It returns nil after a drain, even one that its time limit has cut.
func (n *Node) Run(ctx context.Context) error {
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	defer n.Close()
	for _, e := range n.engines {
		work.Go(func() { e.serve(background, n.log) })
	}
	if err := n.addBackends(); err != nil {
		return err
	}
	work.Go(func() { n.router.Run(background) })
	work.Go(func() { n.know(background) })
	work.Go(func() { n.watchers.live.Run(background) })
	work.Go(func() { n.follow(background) })
	if n.keeper != nil {
		work.Go(func() { n.keeper.Run(background) })
	}
	if n.front.tenants != nil {
		work.Go(func() { n.warnOfUnknownModels(background) })
	}
	for _, follow := range n.front.follows {
		work.Go(func() { follow(background) })
	}
	if n.peers != nil {
		work.Go(func() { n.failed <- n.peers.run(background) })
	}
	n.openClients()
	n.log.Info("serving", "clients", n.ClientURL(), "admin", n.AdminURL(), "node", n.settings.Proxy.Node,
		"cluster", n.settings.Proxy.Cluster, "gossip", n.GossipAddress(), "backends", len(n.pool.All()), "version", n.settings.Proxy.Version)
	select {
	case err := <-n.failed:
		return err
	case <-ctx.Done():
		n.drain(n.failed)
		return nil
	}
}

// addBackends makes the backends known before the first client is served.
func (n *Node) addBackends() error {
	list := slices.Concat(n.settings.Backends, n.SimulatedBackends())
	if err := n.pool.AddAll(list); err != nil {
		return err
	}
	if len(list) == 0 && n.keeper == nil && !(n.peers != nil && n.settings.LearnsBackends()) {
		n.log.Warn("no backends: add some with --backend, --discover or --simulate, or by POST " + n.AdminURL() + "/backends")
	}
	return nil
}

// Close ends everything at once. It is for a node that was not run; Run does it
// by itself.
func (n *Node) Close() {
	n.close.Do(func() {
		for _, l := range n.front.listeners {
			l.close()
		}
		if n.proxy != nil {
			n.proxy.CutSockets()
		}
		for _, l := range n.front.listeners {
			l.visitors.wait(handlerGrace)
		}
		if n.prompts != nil {
			n.prompts.Close()
		}
		if n.pool != nil {
			n.pool.Close()
		}
		if n.peers != nil {
			n.peers.close()
		}
		for _, e := range n.engines {
			e.close()
		}
		n.watchers.close()
		n.names.Close()
	})
}
