package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"kvca/bench/sim/engine"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/node/statedir"
	"kvca/internal/collect"
	"kvca/internal/dns"
	"kvca/internal/socket"
	"kvca/internal/timing"
	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/kvindex/events"
	"kvca/proxy/kvindex/zmtp"
	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/queue"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/kvindex"
	"kvca/state/ledger"
)

// Node is one gateway. New opens its ports, so they are known, or found in use, before Run. The
// ports of --listen-when-ready open later.
type Node struct {
	settings *config.Settings
	log      *slog.Logger
	network  Network // nil for the host's

	listeners listenerSet
	picker    *pickerListener // nil without --picker
	observers observers
	files     followedFiles
	secrets   clusterSecrets
	state     *statedir.Dir // nil without one
	keys      *apiKeys
	drains    savedDrains

	metrics   *collect.Registry
	resolver  *dns.Resolver // of backends and peers
	locations *blockmap.Map
	loads     *ledger.Ledger
	peers     *peers   // nil if gossip is off
	learner   *learner // likewise
	router    *router.Router
	pool      *backend.Pool
	proxy     *proxy.Proxy
	services  setup.Services // of the proxy, filled as they are opened
	health    http.Handler   // serves /healthz and /readyz without access control
	kv        kvIndex
	engines   []*simulatedBackend

	discovery *discovery.Reconciler // nil without --discover

	created    time.Time
	provedAble atomic.Bool // see lacksBackends

	// current holds the settings as of the last reload.
	current  atomic.Pointer[config.Settings]
	reloader reloader
	reporter settingsReporter
	own      ownParts

	applying sync.Mutex // makes reading the settings and reconfiguring one step
	isClosed bool       // applying guards it
	boot     uint64     // identifies this run of the process
	failed   chan error // results of the listeners, listenWhileReady and the cluster
	// started is closed when the configured backends and the first discovered ones are known.
	started chan struct{}
	// peersKnown is closed when the node has heard from its peers, or has waited for them.
	peersKnown chan struct{}
	draining   atomic.Bool
	close      sync.Once
}

// New assembles a node without changing s. The caller must call Run or Close.
func New(s *config.Settings, log *slog.Logger) (*Node, error) { return NewOn(nil, s, log) }

// NewOn is New on a network. nil is the host's.
func NewOn(network Network, s *config.Settings, log *slog.Logger) (*Node, error) {
	own := *s
	n := &Node{
		settings: &own, log: log, network: network, boot: uint64(clockOf(network)().UnixNano()), created: time.Now(),
		failed: make(chan error, maxListeners+2), started: make(chan struct{}), peersKnown: make(chan struct{}),
		files: followedFiles{log: log}, kv: kvIndex{settings: &own, log: log},
	}
	n.reloader.node = n
	n.reporter.node = n
	n.current.Store(n.settings)
	n.openMetrics()
	n.resolver = dns.New(dns.Config{Logger: log, Registerer: n.metrics})
	for _, step := range []func() error{n.findAddress, n.openListeners, n.openSecrets, n.openStateDir, n.openKeys, n.openSimulated, n.openState, n.openPeers, n.assemble} {
		if err := step(); err != nil {
			n.Close()
			return nil, err
		}
	}
	return n, nil
}

func (n *Node) openMetrics() {
	n.metrics = collect.NewRegistry()
	n.metrics.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	n.own.registerMetrics(n.metrics)
	n.reloader.reloads = collect.With(n.metrics).CounterBy("kvca_config_reload_total", "Reloads of the configuration by result: ok, error.", "result", "ok", "error")
}

func (n *Node) openSimulated() error {
	fabric := engine.NewFabric(engine.FabricConfig{})
	for i := range n.settings.Simulate {
		e, err := newSimulatedBackend(i, n.settings, fabric)
		if err != nil {
			return err
		}
		n.engines = append(n.engines, e)
	}
	return nil
}

// openState creates the ledger, the block map, the queue and the KV index.
func (n *Node) openState() (err error) {
	n.loads = ledger.New()
	if n.locations, err = blockmap.New(n.settings.BlockMap); err != nil {
		return err
	}
	n.services.Queue = queue.New(n.settings.Access.Queue, n.metrics)
	n.services.SessionQueue = proxy.NewSessionQueue(n.settings.Proxy.BodyBudget)
	n.kv.index, err = kvindex.New(kvindex.Config{Key: n.settings.Proxy.Key, MaxBytes: n.settings.Index.MaxBytes})
	return err
}

// assemble creates the router, the pool, the proxy and their services, in dependency order.
func (n *Node) assemble() (err error) {
	s := n.settings
	s.Router.Registerer, s.Pool.Registerer, n.services.Registerer = n.metrics, n.metrics, n.metrics
	s.Pool.Logger, n.services.Logger = n.log, n.log
	s.Pool.Resolver = n.resolver
	dialEvents := zmtp.Connect
	if n.network != nil {
		s.Pool.Dial = n.network.Dial
		dialEvents = n.network.Dial
	}
	loads, locations, quotas := n.sharedState()
	if n.router, err = router.New(s.Router, loads, locations); err != nil {
		return err
	}
	n.kv.reader = events.New(events.Config{Fleet: n.kv.eventBackends, Open: n.kv.openSource, Room: n.kv.indexHasRoom, Dial: n.resolver.Dialer(dialEvents), Logger: n.log})
	if n.pool, err = n.openPool(); err != nil {
		return err
	}
	guard := func(f func()) bool { return n.proxy.Guard(f) } // the proxy is made later
	if err = n.kv.openLookup(n.pool, guard, n.metrics); err != nil {
		return err
	}
	n.services.KVIndex = n.kv.lookup
	n.services.Limiter = tenant.NewLimiter(quotas, n.metrics)
	if err = n.openObservers(); err != nil {
		return err
	}
	n.services.OwnFaults = n.ownFaults
	n.services.Router, n.services.Pool = n.router, n.pool
	n.files.addOwner(n.pool)
	n.services.RefusedFiles = n.reporter.refusedFiles
	n.services.SettingsReport = n.reporter.settingsReport
	n.services.Differences = n.reporter.differences.list
	if n.peers != nil {
		n.services.Refusal = n.learner.refusal
		n.services.PeerBackends = n.peers.peerBackends
		n.services.AbortAtPeers = n.peers.traffic.Abort
		n.services.ReportCrash = n.peers.traffic.ReportCrash
	}
	if n.proxy, err = proxy.New(s.Proxy, n.services); err != nil {
		return err
	}
	if err = n.openDiscovery(); err != nil {
		return err
	}
	if err = n.proxy.RegisterState(n.metrics, n.locations, n.loads); err != nil {
		return err
	}
	if n.peers != nil {
		n.services.Queue.Share(n.peers.queue, n.proxy.Room)
		n.services.SessionQueue.Share(n.peers.queue, n.proxy.SessionRoom)
		if err = n.proxy.RegisterCluster(n.metrics, n.peers); err != nil {
			return err
		}
	}
	if err := n.openPicker(); err != nil {
		return err
	}
	return n.openAdmin()
}

// openDiscovery creates the discovery sources, if there are any.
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
		n.discovery = discovery.NewReconciler(n.pool, sources, n.log, n.metrics)
		n.discovery.DrainTimeout = n.settings.DrainTimeout
		n.discovery.OnModels = n.pool.SetSourceModels
		if n.peers != nil {
			n.discovery.Peers = n.peers
		}
	}
	return nil
}

// openAdmin makes the admin API and begins to serve it. Clients wait for openClients.
func (n *Node) openAdmin() error {
	n.health = proxy.NewAdmin(n.adminConfig())
	guarded, err := n.protectAdmin(n.health)
	if err != nil {
		return err
	}
	n.listeners.byFlag("admin").startup.open(withHealth(n.holdChanges(guarded), n.health, setup.IsHealthPath))
	return nil
}

func (n *Node) adminConfig() proxy.AdminConfig {
	c := proxy.AdminConfig{
		Proxy: n.proxy, Map: n.locations, Ledger: n.loads, Gatherer: n.metrics,
		KVIndex: n.kv.lookup, Live: n.observers.history, Awaits: n.isUnopened, Draining: n.draining.Load, Boot: strconv.FormatUint(n.boot, 10),
		Client: n.advertisedAddress("listen"), Admin: n.advertisedAddress("admin"),
		Discovery: n.discovery.Status, LacksBackends: n.whyNotReady, Record: n.serveRecord, InForce: n.reporter.serveInForce, Keys: keysAPI{n},
		OnDrain: n.drains.set,
	}
	if n.peers != nil {
		c.Cluster = n.peers
		c.AskUsage = n.peers.traffic.Asker(wire.TenantUsage)
		c.AskCache = n.peers.traffic.Asker(wire.CacheUsage)
		c.LostNodes = n.peers.LostNodes
	}
	return c
}

// discovering reports whether the first backends are still being added or discovered.
func (n *Node) discovering() bool {
	select {
	case <-n.started:
		return false
	default:
		return true
	}
}

// isUnopened reports whether the node can't take clients yet. An operator stops the next node once
// this one is ready, so its ports must be open by then.
func (n *Node) isUnopened() bool { return n.discovering() || n.listeners.hasShutPort() }

// advertisedAddress returns a listener's address, with --advertise in place of a wildcard host.
func (n *Node) advertisedAddress(flag string) string {
	address := n.listeners.byFlag(flag).Addr().String()
	host := n.settings.Cluster.Advertise
	if _, port, err := net.SplitHostPort(address); err == nil && host != "" && config.IsUnspecified(address) {
		return net.JoinHostPort(host, port)
	}
	return address
}

// Network replaces the host's sockets, so that tests can run whole nodes in virtual time. Addresses
// are HOST:PORT. Simulated backends, discovery sources and the trace exporter do not use it.
type Network interface {
	// Listen opens a port for streams.
	Listen(address string) (net.Listener, error)
	// Dial connects to a backend, its KV events, or a peer.
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	// Gossip opens the port of --gossip.
	Gossip(address string) memberlist.Transport
}

// clockOf returns the host's clock. A Network with a method Now has a clock of its own.
func clockOf(network Network) func() time.Time {
	if clock, hasOwn := network.(interface{ Now() time.Time }); hasOwn {
		return clock.Now
	}
	return time.Now
}

// listen opens a port.
func (n *Node) listen(address string) (net.Listener, error) {
	if n.network != nil {
		return n.network.Listen(address)
	}
	return socket.Listen(address)
}

// ClientURL is where clients reach the node.
func (n *Node) ClientURL() string { return n.listeners.byFlag("listen").url() }

// AdminURL is where the admin API is.
func (n *Node) AdminURL() string { return n.listeners.byFlag("admin").url() }

// GossipAddress is where peers join the node, or "off".
func (n *Node) GossipAddress() string {
	if n.peers == nil {
		return config.Off
	}
	return n.peers.Cluster.Status().Members[0].Address
}

// LinkAddress is where peers and agents connect, or "off".
func (n *Node) LinkAddress() string {
	if n.peers == nil {
		return config.Off
	}
	return n.peers.link
}

// Name is the node's name in its cluster.
func (n *Node) Name() string { return n.settings.Proxy.Node }

// Metrics holds all of the node's metrics.
func (n *Node) Metrics() *collect.Registry { return n.metrics }

// IndexStats describes the KV index.
func (n *Node) IndexStats() kvindex.Stats { return n.kv.index.Stats() }

// ClusterStatus is the node's view of its cluster. It is empty if gossip is off.
func (n *Node) ClusterStatus() state.ClusterStatus {
	if n.peers == nil {
		return state.ClusterStatus{}
	}
	return n.peers.Status()
}

// Pool holds the node's backends.
func (n *Node) Pool() *backend.Pool { return n.pool }

// SimulatedBackends lists the backends that run inside this node.
func (n *Node) SimulatedBackends() (list []backend.Config) {
	for _, e := range n.engines {
		list = append(list, e.config())
	}
	return list
}

// joinTimeout bounds the wait for peers to find each other.
const joinTimeout = 20 * time.Second

// WaitReady waits until the node is ready in a cluster of that many linked members.
func (n *Node) WaitReady(ctx context.Context, members int) error {
	select {
	case <-n.started: // before that it would not know which backends to wait for
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := n.pool.WaitReady(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, joinTimeout, fmt.Errorf("no cluster of %d nodes within %v", members, joinTimeout))
	defer cancel()
	for range timing.Ticks(ctx, 10*time.Millisecond) {
		if n.readyWith(members) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// readyWith reports whether the node is ready in a cluster of that many linked members, and knows
// their backends.
func (n *Node) readyWith(members int) bool {
	if n.peers == nil {
		return members == 1
	}
	_, knowsBackends := n.peers.PeerFleets()
	return n.peers.Ready() && knowsBackends && CountLinked(n.peers.Status().Members) == members
}

// CountLinked counts the live, linked members of a node's view, including the node itself.
func CountLinked(members []state.Member) (n int) {
	for _, m := range members {
		if m.State == "alive" && (m.Link == "up" || m.Link == "self") {
			n++
		}
	}
	return n
}
