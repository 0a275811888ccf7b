package cluster

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
)

// The versions of the protocol between nodes that this one speaks.
const (
	minProtocol = 1
	maxProtocol = 1
)

// readyAfter bounds how long a new node waits for its initial sync.
const readyAfter = 5 * time.Second

// Cluster is this node's part of the cluster. See the package's documentation.
type Cluster struct {
	cfg     Config
	log     *slog.Logger
	metrics *metrics

	members  membership
	links    linkManager
	waiter   waiter
	peers    peerTable
	backends backendTable
	facts    factStore
	outbox   outbox
	services services

	// peersMu is held while peers are added and removed, so that a peer is not removed before its
	// lease has begun.
	peersMu sync.Mutex
	known   []member.Member // the live members, as last reported
	leftOut map[string]bool // live members for which no holder number is free yet

	viewMu sync.Mutex // serialises revise; guards roles
	view   atomic.Pointer[View]
	live   atomic.Pointer[[]member.Member] // without this node

	linked    atomic.Int64 // links that are up
	count     struct{ refused, degraded atomic.Uint64 }
	scratches sync.Pool
	started   time.Duration
	ready     atomic.Bool
	followed  atomic.Bool // a peer's backends are known here

	stir         chan struct{} // something is to be told
	fleetChanged chan struct{}
	warmed       chan struct{} // a comparison has ended

	workers workers

	// The fields below belong to beat.
	digest    *blockmap.Digest
	repairDue time.Duration
	rounds    uint64

	// The fields below belong to pump.
	changedSubtotals []ledger.Subtotal

	// The fields below belong to tend.
	roster          []Backend
	rosterReady     bool
	probed          map[string]string
	refusedBackends map[string]string
	// configuredOn lists the backends configured on each peer, including departed peers.
	configuredOn map[string]map[string]bool
}

// New opens this node's gossip sockets. Until Run is called, it acts as a cluster of one.
func New(cfg Config) (*Cluster, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	c := newCluster(cfg)
	if err := c.connect(); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	c.registerState(cfg.Registerer)
	return c, nil
}

// newCluster makes a node that is not connected.
func newCluster(cfg Config) *Cluster {
	c := &Cluster{
		cfg: cfg, log: cfg.Logger, metrics: newMetrics(cfg.Registerer),
		waiter: newClockWaiter(), outbox: newOutbox(), scratches: newScratches(), digest: new(blockmap.Digest),
		stir: make(chan struct{}, 1), fleetChanged: make(chan struct{}, 1), warmed: make(chan struct{}, 1),
		probed: make(map[string]string), refusedBackends: make(map[string]string),
		configuredOn: make(map[string]map[string]bool),
		started:      cfg.Now(),
	}
	c.facts = factStore{c: c, generations: make(map[string]uint64), drained: make(map[string]member.Fact), fleet: make(map[string]member.Fact), digests: make(map[string]uint64)}
	c.peers.log, c.peers.metrics = c.log, c.metrics
	c.live.Store(new([]member.Member))
	c.rebuildView()
	host := &Host{Now: cfg.Now, Logger: cfg.Logger, Registerer: cfg.Registerer, OwnerBudget: cfg.OwnerBudget, c: c}
	for _, s := range cfg.Services {
		c.services = append(c.services, s.Register(host))
	}
	return c
}

// connect makes the membership and the links.
func (c *Cluster) connect() (err error) {
	cfg := &c.cfg
	hello := c.hello()
	links := link.Config{
		Self: c.hello, Listener: cfg.Link, Dial: cfg.Dial, TLS: cfg.TLS, Handler: linkHandler{c},
		Logger: cfg.Logger, Registerer: cfg.Registerer, Lease: lease,
	}
	for _, s := range c.services {
		if s.Agents != nil {
			links.Agents, links.Token = s.Agents, s.AgentToken
		}
	}
	c.links, err = link.New(links)
	if err != nil {
		return err
	}
	c.members, err = member.New(member.Config{
		Name: cfg.Node, Cluster: cfg.Cluster, Bind: cfg.Gossip, Advertise: cfg.Advertise, Join: cfg.Join, Resolver: cfg.Resolver,
		Meta: member.Meta{
			Link: c.linkAddress(), Boot: cfg.Boot, MinProtocol: minProtocol, MaxProtocol: maxProtocol,
			Cluster: cfg.Cluster, BlockSize: cfg.BlockSize, KeyCheck: hello.KeyCheck, Client: cfg.Client, Admin: cfg.Admin,
		},
		Mixed: cfg.MixedBlockSizes, MaxMembers: cfg.MaxNodes, Keys: cfg.Keys, Transport: cfg.Transport, Logger: cfg.Logger, Registerer: cfg.Registerer,
		OnChange: c.membersChanged, OnFact: c.facts.apply,
	})
	return err
}

// linkAddress returns where others reach this node's links.
func (c *Cluster) linkAddress() string {
	address := c.cfg.Link.Addr().String()
	if c.cfg.Advertise == "" {
		return address
	}
	if _, port, err := net.SplitHostPort(address); err == nil {
		return net.JoinHostPort(c.cfg.Advertise, port)
	}
	return address
}

func (c *Cluster) hello() link.Hello {
	return link.Hello{
		Cluster: c.cfg.Cluster, Node: c.cfg.Node, Boot: c.cfg.Boot, MinProtocol: minProtocol, MaxProtocol: maxProtocol,
		BlockSize: c.cfg.BlockSize, KeyCheck: keyCheck(c.cfg.HashKey), CBR: c.cfg.CBR,
	}
}

// keyCheck returns a value for comparing hash keys that does not reveal the key.
func keyCheck(key chain.Key) uint64 {
	var secret [16]byte
	binary.LittleEndian.PutUint64(secret[:], key.K0)
	binary.LittleEndian.PutUint64(secret[8:], key.K1)
	mac := hmac.New(sha256.New, secret[:])
	mac.Write([]byte("kvca hash key check"))
	return binary.LittleEndian.Uint64(mac.Sum(nil))
}

// Loads returns the router's interface for reservations.
func (c *Cluster) Loads() *Loads { return &Loads{c} }

// Locations returns the router's interface to the block map.
func (c *Cluster) Locations() *Locations { return &Locations{c.cfg.Map, c} }

// Run takes part in the cluster until ctx ends, and waits for all its goroutines.
func (c *Cluster) Run(ctx context.Context) error {
	c.workers.begin(ctx)
	c.facts.publishSettings()
	var work sync.WaitGroup
	for _, part := range []func(context.Context){c.members.Run, c.links.Run, c.beatLoop, c.flushLoop, c.syncLoop, c.awaitSync} {
		work.Go(func() { part(ctx) })
	}
	work.Wait()
	c.workers.Wait()
	return nil
}

// Leave announces this node's departure, so that its backends get new owners at once. Call it
// before cancelling Run.
func (c *Cluster) Leave(ctx context.Context) {
	limit := time.Second
	if end, ok := ctx.Deadline(); ok {
		limit = time.Until(end)
	}
	if err := c.members.Leave(limit); err != nil {
		c.log.Info("could not announce the departure; peers will notice within seconds", "error", err)
	}
}

// membersChanged receives the live members, on the membership's goroutine.
func (c *Cluster) membersChanged(live []member.Member) {
	c.peersMu.Lock()
	defer c.peersMu.Unlock()
	c.known = live
	c.updatePeers()
}

// updatePeers creates a peer for each live member that can get a holder number. A departed node keeps
// its number until its lease ends; removeGonePeers then calls this again. The caller holds peersMu.
func (c *Cluster) updatePeers() {
	others := make([]member.Member, 0, len(c.known))
	targets := make([]link.Target, 0, len(c.known))
	leftOut := make(map[string]bool)
	for _, m := range c.known {
		if m.Name == c.cfg.Node {
			continue
		}
		if c.peers.getOrCreate(m.Name) == nil {
			if leftOut[m.Name] = true; !c.leftOut[m.Name] {
				c.log.Info("node joins as soon as the lease of a departed node has expired", "node", m.Name, "most", ledger.MaxHolders)
			}
			continue
		}
		others = append(others, m)
		targets = append(targets, link.Target{Name: m.Name, Boot: m.Meta.Boot, Addr: m.Meta.Link})
	}
	c.leftOut = leftOut
	c.live.Store(&others)
	c.links.SetPeers(targets)
	c.rebuildView()
	signal(c.warmed)
}

func (c *Cluster) isLive(name string) bool {
	return slices.ContainsFunc(*c.live.Load(), func(m member.Member) bool { return m.Name == name })
}

// liveNames are the names of all live nodes, this one's included.
func (c *Cluster) liveNames() []string {
	names := []string{c.cfg.Node}
	for _, m := range *c.live.Load() {
		names = append(names, m.Name)
	}
	return names
}

// BeatEvery is the interval of periodic work, and the epoch of the ledger's notes.
const BeatEvery = 50 * time.Millisecond

// beatLoop runs periodic work until ctx ends.
func (c *Cluster) beatLoop(ctx context.Context) {
	tick := time.NewTicker(BeatEvery)
	defer tick.Stop()
	for n := uint64(1); ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		c.beat(n, c.cfg.Now())
	}
}

// beat runs the work that is due at beat n.
func (c *Cluster) beat(n uint64, now time.Duration) {
	c.cfg.Ledger.NextEpoch()
	for _, p := range c.peers.all() {
		c.maintainPeer(p, now)
	}
	c.finishHandovers(now)
	for _, s := range c.services {
		if s.Tick != nil {
			s.Tick(n, now)
		}
	}
	if n%4 == 0 {
		c.startRepairs(now)
		c.removeGonePeers()
	}
	if n%uint64(agesEvery/BeatEvery) == 0 {
		c.sendAges(now)
	}
}

func (c *Cluster) maintainPeer(p *Peer, now time.Duration) {
	if p.expireLease(now) {
		c.cfg.Ledger.Drop(p.holder)
		c.services.expire(p)
		c.metrics.leases.Inc()
		if c.isLive(p.name) {
			c.log.Warn("a node is silent: its reservations are released", "peer", p.name, "lease", lease)
		}
		if l := p.connected(); l != nil {
			l.Close(fmt.Errorf("silent for %v", lease))
		}
	}
	if p.connected() == nil {
		return
	}
	c.acknowledge(p)
	c.revealGap(p)
	p.mu.Lock()
	due := now >= p.heldDue
	if p.needsSubtotals {
		signal(c.stir)
	}
	p.mu.Unlock()
	if due {
		c.syncHeldSet(p, now)
		c.services.resync(p, now)
	}
}

// awaitSync marks the node ready once it has synced with one peer, has no peers, or readyAfter has
// passed.
func (c *Cluster) awaitSync(ctx context.Context) {
	limit := time.NewTimer(readyAfter)
	defer limit.Stop()
	joined := c.members.Joined()
	for {
		select {
		case <-ctx.Done():
			return
		case <-limit.C:
			c.becomeReady("the initial sync timed out")
			return
		case <-joined:
			joined = nil
		case <-c.warmed:
		}
		if joined == nil && c.isSynced() {
			c.becomeReady("the initial sync is complete")
			return
		}
	}
}

func (c *Cluster) isSynced() bool {
	live := c.activePeers() // the view may lag behind membership
	if len(live) == 0 {
		return true
	}
	if c.cfg.LearnBackends && !c.followed.Load() {
		return false
	}
	strangers := 0 // peers with incompatible block hashes
	for _, m := range live {
		p := c.peers.get(m.Name)
		if p == nil {
			continue
		}
		if l := p.connected(); l != nil && !c.shares(l) {
			strangers++
		} else if p.repair.complete() {
			return true
		}
	}
	return strangers == len(live)
}

// activePeers returns the other active members, or none while this node is waiting.
func (c *Cluster) activePeers() (list []member.Member) {
	for _, m := range c.members.Members() {
		switch {
		case m.Name == c.cfg.Node && m.Waiting:
			return nil
		case m.Name != c.cfg.Node && m.State.Live() && !m.Waiting:
			list = append(list, m)
		}
	}
	return list
}

// isWaiting reports whether a node is waiting because the cluster is full.
func (c *Cluster) isWaiting(name string) bool {
	return slices.ContainsFunc(c.members.Members(), func(m member.Member) bool { return m.Name == name && m.Waiting })
}

func (c *Cluster) becomeReady(why string) {
	c.ready.Store(true)
	c.fleetDue()
	if len(c.activePeers()) == 0 {
		c.log.Info("serving without peers: none is known, or the cluster is full", "after", (c.cfg.Now() - c.started).Round(time.Millisecond))
		return
	}
	c.log.Info("in the cluster", "members", len(c.activePeers())+1, "locations", c.cfg.Map.Stats().Locations, "because", why, "after", (c.cfg.Now() - c.started).Round(time.Millisecond))
}

// Ready reports whether the initial sync has finished or timed out.
func (c *Cluster) Ready() bool { return c.ready.Load() }
