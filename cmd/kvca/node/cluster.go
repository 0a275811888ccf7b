package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"

	"kvca/cluster"
	"kvca/cluster/agent"
	"kvca/cluster/fleetsync"
	"kvca/cluster/kvsync"
	"kvca/cluster/limits"
	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/cluster/secret"
	"kvca/cluster/sessionsync"
	"kvca/cluster/sizesync"
	"kvca/cluster/trafficquery"
	"kvca/cluster/wire"
	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/node/probesync"
	"kvca/internal/filewatch"
	"kvca/internal/socket"
	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/tenant"
	"kvca/router/tables"
	"kvca/state"
	"kvca/state/quota"
)

// peers is the node's cluster membership. Its sockets are open from the start, so it must be run or
// closed.
type peers struct {
	*cluster.Cluster
	*fleetsync.Service
	quotas              *limits.Quotas
	queue               *limits.QueueTransport
	kvsync              *kvsync.Service
	probes              *probesync.Service
	traffic, recordings *trafficquery.Service
	fleet               *poolAdapter
	link                string // where its links are accepted
	ran                 atomic.Bool
}

// findAddress sets --advertise where a cluster port binds every interface without it.
func (n *Node) findAddress() error {
	address, err := n.settings.Cluster.FindAdvertise(context.Background())
	if address != "" {
		n.settings.Cluster.Advertise = address
		n.log.Info("peers reach this node at the address that it has found; --advertise sets another", "address", address)
	}
	return err
}

// openPeers opens the cluster's ports, unless gossip is off.
func (n *Node) openPeers() error {
	c := &n.settings.Cluster
	if c.Gossip == "" {
		return nil
	}
	p := &peers{fleet: &poolAdapter{reloader: &n.reloader}}
	keys, tls := n.secrets.keys, n.secrets.tls
	if c.AgentsOnly {
		keys = newUnsharedKey()
	}
	agents, err := n.openAgents()
	if err != nil {
		return err
	}
	gossip, advertise, err := c.GossipAddresses(context.Background())
	if err != nil {
		return err
	}
	l, err := n.listen(c.Link)
	if err != nil {
		return listenError("link", err)
	}
	p.link = l.Addr().String()
	s := n.settings
	p.quotas, p.queue = limits.NewQuotas(), limits.NewQueueTransport(proxy.Queues{Requests: n.services.Queue, Sessions: n.services.SessionQueue})
	p.kvsync = kvsync.New(kvsync.Config{Index: n.kv.index, EngineHash: s.Index.HashesOf, Agents: agents, ModelsOf: p.fleet.modelsOf})
	n.kv.peers = p.kvsync
	p.traffic = trafficquery.New(n.queryHandlers())
	p.recordings = trafficquery.NewRecordings(n.pollTap)
	sessions := sessionsync.New(n.locations)
	s.Router.Sessions = sessions
	places := sessionsync.NewPlaces()
	s.Router.Places = places
	ranks := sessionsync.NewRanks()
	s.Router.Ranks = ranks
	sizes := sizesync.New(func(number state.BackendNumber, tokens int64) { n.router.SetLearnedCache(number, tokens) })
	s.Router.OnCacheLearned = sizes.Publish
	p.probes = probesync.New(s.Proxy.Node, func(id string, o backend.PeerObservation) error { return p.fleet.pool.TakeObservation(id, o) })
	n.learner = newLearner(n)
	p.Service = fleetsync.New(fleetsync.Config{
		Fleet: p.fleet, LearnBackends: s.LearnsBackends(), Version: s.Proxy.Version, Settings: n.reporter.comparedSettings(),
		Drains: n.drains.facts(), SaveDrains: n.drains.save,
	})
	places.DiffersIn = p.Settings.DiffersIn
	cfg := cluster.Config{
		Node: s.Proxy.Node, Cluster: s.Proxy.Cluster, Boot: n.boot, BlockSize: s.Router.BlockSize, HashKey: s.Proxy.Key,
		Gossip: gossip, Link: l, WrapConn: socket.Wrap, Advertise: advertise, Join: c.Join, Resolver: n.resolver,
		MixedBlockSizes: c.MixedBlockSizes, OwnerBudget: c.OwnerBudget,
		KeyPolicy: n.learner.keyPolicy(),
		Client:    n.advertisedAddress("listen"), Admin: n.advertisedAddress("admin"),
		Keys: keys, TLS: tls, SharedSecret: c.CertFile == "", OnLoopback: c.IsOnLoopback(),
		Ledger: n.loads, Map: n.locations, AgentsOnly: c.AgentsOnly, FleetKnown: n.started,
		// The queue's messages follow the cache reservations that they refer to.
		Services: []cluster.Service{p.Service, places, p.quotas, p.queue, p.kvsync, p.traffic, p.recordings, sessions, ranks, sizes, p.probes, n.keys, n.learner.sync},
		Logger:   n.log, Registerer: n.metrics, Now: s.Router.Now, Rand: s.Router.Rand,
	}
	if n.network != nil {
		cfg.Transport = n.network.Gossip(gossip)
		cfg.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return n.network.Dial(ctx, "tcp", address)
		}
	}
	p.Cluster, err = cluster.New(cfg)
	if err != nil {
		l.Close()
		return listenError("gossip", err)
	}
	n.peers = p
	return nil
}

// queryHandlers serve the peers' queries. The node's parts need not exist until the first one
// comes.
func (n *Node) queryHandlers() trafficquery.Handlers {
	return trafficquery.Handlers{
		wire.RecentTraffic:  func(q wire.Query) []byte { return n.observers.history.Report(q.Seconds()) },
		wire.RecentRequests: func(q wire.Query) []byte { return n.observers.history.RequestsReport(q.Body) },
		wire.BackendFigures: func(wire.Query) []byte { return n.proxy.BackendReport() },
		wire.TenantUsage:    func(wire.Query) []byte { return n.proxy.UsageReport() },
		wire.CacheUsage:     func(wire.Query) []byte { return n.proxy.CacheReport() },
		wire.EngineState:    func(q wire.Query) []byte { return n.proxy.EngineStateReport(q.Body) },
		wire.Abort:          trafficquery.ConfirmAborts(func(abort []byte) bool { return n.proxy.HandleAbort(abort) }),
		wire.Crash: func(q wire.Query) []byte {
			n.proxy.HandleCrashReport(q.Body)
			return nil
		},
	}
}

// askRequests asks the peers for their recent requests.
func (p *peers) askRequests(ctx context.Context, query []byte) map[string][]byte {
	return p.traffic.Ask(ctx, wire.Query{Topic: wire.RecentRequests, Body: query})
}

// clusterSecrets protect gossip and the links. Each is nil where there is none.
type clusterSecrets struct {
	keys member.KeySource
	tls  link.TLS
}

// openSecrets loads the keys for gossip and links, unless gossip is off. Certificates, if given,
// replace the secret for links.
func (n *Node) openSecrets() error {
	c := &n.settings.Cluster
	if c.Gossip == "" {
		return nil
	}
	if c.SecretFile != "" {
		file := config.NewClusterSecretFile(c.SecretFile)
		n.files.secrets = append(n.files.secrets, secretFile{"cluster-secret-file", file.Refused})
		source, err := secret.Open(file, n.log)
		if err != nil {
			return fmt.Errorf("--cluster-secret-file: %w", err)
		}
		n.secrets = clusterSecrets{source, source}
		n.files.watchers = append(n.files.watchers, source.Run)
	}
	if c.CertFile != "" {
		files := filewatch.New(secret.MaxFileBytes, c.CertFile, c.KeyFile, c.CAFile)
		n.files.secrets = append(n.files.secrets, secretFile{"cluster-cert", files.Refused})
		certs, err := secret.Certificates(files, n.log)
		if err != nil {
			return fmt.Errorf("--cluster-cert: %w", err)
		}
		n.secrets.tls = certs
		n.own.watchLinkCertificate(certs)
		n.files.watchers = append(n.files.watchers, certs.Run)
	}
	return nil
}

// openAgents follows the agents file and returns a getter for its credentials, or nil without one.
func (n *Node) openAgents() (func() agent.Credentials, error) {
	file := n.settings.Cluster.AgentsFile
	if file == "" {
		return nil, nil
	}
	var now atomic.Pointer[agent.Credentials]
	err := n.files.follow("agents-file", file, func(content []byte) error {
		if was := now.Load(); was != nil && len(was.Names()) > 0 && len(bytes.TrimSpace(content)) == 0 {
			return errors.New("the agents' file is empty: want a line for each agent, or a comment such as # none to accept no agents")
		}
		c, err := config.ParseAgents(content)
		if err == nil {
			now.Store(&c)
			n.log.Info("agents file loaded", "agents", c.Names())
		}
		return err
	})
	return func() agent.Credentials { return *now.Load() }, err
}

// run takes part in the cluster until ctx ends.
func (p *peers) run(ctx context.Context) error {
	if p.ran.Swap(true) {
		return nil // already closed
	}
	if err := p.Run(ctx); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	return nil
}

// close releases the sockets of a cluster that never ran.
func (p *peers) close() {
	over, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.run(over) // returns at once
}

// leave announces the node's departure. Call it after the last request has ended.
func (p *peers) leave() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveGrace)
	defer cancel()
	p.Leave(ctx)
}

// Added tells all nodes to add a backend.
func (p *peers) Added(c backend.Config) error { return p.Service.Added(toPeer(&c)) }

// Limits lists the limits that are in use.
func (p *peers) Limits(most int) []quota.Status { return p.quotas.Status(most) }

// sharedState returns the loads, the block map and the tenants' limits: the cluster's if there are
// peers, and otherwise this node's own.
func (n *Node) sharedState() (tables.Loads, tables.Locations, tenant.Quotas) {
	if n.peers == nil {
		return tables.LocalLoads(n.loads, n.settings.Proxy.Node), n.locations, tenant.NewLocal(n.settings.Router.Now)
	}
	return n.peers.Loads(), n.peers.Locations(), n.peers.quotas
}

// openPool creates the backend pool and connects it to the router and the cluster.
func (n *Node) openPool() (*backend.Pool, error) {
	if n.peers == nil {
		return backend.NewPool(n.settings.Pool, localRegistry{n.router, n.kv.reader})
	}
	n.settings.Pool.OnChange = n.peers.FleetChanged
	if n.settings.Pool.OnObservation == nil {
		n.settings.Pool.OnObservation = n.peers.probes.Publish
	}
	pool, err := backend.NewPool(n.settings.Pool, clusterRegistry{n.router, n.peers.Cluster, n.kv.reader})
	n.peers.fleet.pool = pool
	return pool, err
}

// unsharedKey encrypts gossip with a key that no other node has, so that none can join.
type unsharedKey []byte

func newUnsharedKey() unsharedKey {
	key := make(unsharedKey, 32)
	rand.Read(key) //nolint:errcheck // never fails
	return key
}

// GossipKeys gives the one key.
func (k unsharedKey) GossipKeys() (primary []byte, all [][]byte) { return k, [][]byte{k} }

// PeerSources returns what each peer has from the discovery source with this key.
func (p *peers) PeerSources(key uint64) []discovery.PeerSource {
	var list []discovery.PeerSource
	fleets, _ := p.PeerFleets()
	for _, fleet := range fleets {
		i := slices.IndexFunc(fleet.Sources, func(s state.SourceSummary) bool { return s.Key == key })
		if i < 0 {
			continue
		}
		source := discovery.PeerSource{SourceSummary: fleet.Sources[i], Node: fleet.Node}
		for _, b := range fleet.Backends {
			if b.Source == key {
				c := fromPeer(&b)
				c.Instance = b.Instance
				source.Backends = append(source.Backends, c)
			}
		}
		list = append(list, source)
	}
	return list
}

// peerBackends lists the peers' backends, each with its configured models or else the models of its
// source. complete is false while some peer has not sent its list.
func (p *peers) peerBackends() (list []control.PeerBackend, complete bool) {
	fleets, complete := p.PeerFleets()
	for _, fleet := range fleets {
		bySource := make(map[uint64][]string, len(fleet.Sources))
		for _, s := range fleet.Sources {
			bySource[s.Key] = s.Models
		}
		for _, b := range fleet.Backends {
			models := b.Models
			if len(models) == 0 {
				models = bySource[b.Source]
			}
			list = append(list, control.PeerBackend{Node: fleet.Node, ID: b.ID, URL: b.URL, Models: models})
		}
	}
	return list, complete
}
