package cluster

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/chain"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// Cluster is this node's part of the cluster. It assembles the parts that the package documentation
// lists, and drives them by a periodic tick and by flushes.
type Cluster struct {
	*shared
	manager   *peerManager
	frames    *dispatcher
	owners    *ownership
	loads     *Loads
	blocks    *blockSync
	facts     *factStore
	readiness *readiness
	fallback  *gossipFallback
	status    *statusReader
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
	c.status.registerState(cfg.Registerer)
	return c, nil
}

// newCluster makes a node that is not connected.
func newCluster(cfg Config) *Cluster {
	s := &shared{cfg: cfg, metrics: newMetrics(cfg.Registerer), waiter: clockWaiter{}, flushDue: make(chan struct{}, 1)}
	s.peers = peerTable{log: cfg.Logger, metrics: s.metrics, byName: make(map[string]*Peer)}
	s.backends.byKey = make(map[uint64]*backendState)
	c := &Cluster{shared: s, owners: &ownership{shared: s}}
	c.readiness = &readiness{shared: s, started: cfg.Now(), progress: make(chan struct{}, 1)}
	c.loads = &Loads{shared: s, owners: c.owners, leftovers: newLeftovers(), catchUp: &catchUp{shared: s}}
	c.loads.claims.counts = make(map[claimKey]claimCount)
	c.loads.turn.Store(ring.Key(cfg.Node))
	c.loads.unasked.sums = make(map[state.BackendNumber]unaskedSum)
	c.loads.degradedSlots.sums = make(map[state.BackendNumber]unaskedSum)
	c.loads.scratches.New = func() any { return &scratch{call: newCall()} }
	c.blocks = &blockSync{
		shared: s, owners: c.owners, loads: c.loads, readiness: c.readiness, digest: new(blockmap.Digest),
		outbox:    outbox{full: make(chan struct{}, 1), unsent: make(map[uint64]int)},
		announced: ownAnnouncements{open: make(map[chainOnBackend][]ownAnnouncement)},
	}
	c.facts = &factStore{shared: s, blocks: c.blocks, generations: make(map[string]uint64)}
	c.fallback = &gossipFallback{shared: s, owners: c.owners, loads: c.loads, blocks: c.blocks}
	c.frames = &dispatcher{shared: s, loads: c.loads, blocks: c.blocks, facts: c.facts}
	c.manager = &peerManager{
		shared: s, owners: c.owners, loads: c.loads, facts: c.facts, readiness: c.readiness, fallback: c.fallback, frames: c.frames,
		departed: make(departedPeers),
	}
	c.status = &statusReader{shared: s, owners: c.owners, loads: c.loads, readiness: c.readiness}
	c.live.Store(new([]member.Member))
	c.owners.rebuildView()
	host := &Host{Node: cfg.Node, Boot: cfg.Boot, Now: cfg.Now, Logger: cfg.Logger, Registerer: cfg.Registerer, OwnerBudget: cfg.OwnerBudget, c: c}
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
		Self: c.hello, Listener: cfg.Link, Dial: cfg.Dial, WrapConn: cfg.WrapConn, TLS: cfg.TLS, Handler: linkHandler{c},
		Logger: cfg.Logger, Registerer: cfg.Registerer,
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
			Updates: cfg.allowsFallback(), Keys: cfg.KeyPolicy,
		},
		Mixed: cfg.MixedBlockSizes, MaxMembers: cfg.MaxNodes, Keys: cfg.Keys, Transport: cfg.Transport, Logger: cfg.Logger, Registerer: cfg.Registerer,
		OnChange: c.manager.membersChanged, OnFact: c.facts.apply, OnUpdate: c.fallback.apply,
	})
	return err
}

// linkAddress returns where others reach this node's links.
func (c *Cluster) linkAddress() string {
	address := c.cfg.Link.Addr().String()
	if _, port, err := net.SplitHostPort(address); err == nil && c.cfg.Advertise != "" {
		return net.JoinHostPort(c.cfg.Advertise, port)
	}
	return address
}

func (c *Cluster) hello() link.Hello {
	return link.Hello{
		Cluster: c.cfg.Cluster, Node: c.cfg.Node, Boot: c.cfg.Boot, MinProtocol: minProtocol, MaxProtocol: maxProtocol,
		BlockSize: c.cfg.BlockSize, KeyCheck: keyCheck(c.cfg.HashKey), CBR: c.cfg.CBR,
		Extensions: link.AllExtensions,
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
func (c *Cluster) Loads() *Loads { return c.loads }

// Locations returns the router's interface to the block map.
func (c *Cluster) Locations() *Locations { return &Locations{c.cfg.Map, c.blocks} }

// Ready reports whether the initial sync has finished or timed out.
func (c *Cluster) Ready() bool { return c.readiness.ready.Load() }

// JoinFailure says why this node has never had a peer, although it has join addresses. Otherwise it
// returns the zero value.
func (c *Cluster) JoinFailure() state.JoinFailure { return c.members.JoinFailure() }

// UnreachedJoin returns a join address at which no node has accepted this one yet, or "".
func (c *Cluster) UnreachedJoin() string { return c.members.UnreachedJoin() }

// SetJoin replaces Config.Join.
func (c *Cluster) SetJoin(addresses []string) error { return c.members.SetJoin(addresses) }

// JoinRefusal returns a node that this one wants to join, and that refuses it at present.
func (c *Cluster) JoinRefusal() (by state.RefusedNode, isRefused bool) {
	for _, node := range c.members.Refusals() {
		if node.Relation == state.RelationWanted {
			return node, true
		}
	}
	return by, false
}

// Status describes the cluster as this node sees it now.
func (c *Cluster) Status() state.ClusterStatus { return c.status.read() }

// LostNodes returns the other nodes whose counts of the last period are gone or out of reach; see
// member.Member.LostWithin.
func (c *Cluster) LostNodes(period time.Duration) (names []string) {
	now := time.Now()
	for _, m := range c.members.Members() {
		if m.Name != c.cfg.Node && m.LostWithin(period, now) {
			names = append(names, m.Name)
		}
	}
	return names
}

// Run takes part in the cluster until ctx ends, and waits for all its goroutines.
func (c *Cluster) Run(ctx context.Context) error {
	c.frames.workers.begin(ctx)
	c.loads.catchUp.beginAtStart()
	var work sync.WaitGroup
	for _, part := range []func(context.Context){c.members.Run, c.links.Run, c.tickLoop, c.flushLoop, c.readiness.awaitSync} {
		work.Go(func() { part(ctx) })
	}
	for _, s := range c.services {
		if s.Run != nil {
			work.Go(func() { s.Run(ctx) })
		}
	}
	work.Wait()
	c.frames.workers.Wait()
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
		c.cfg.Logger.Info("could not announce the departure; peers will notice within seconds", "error", err)
	}
}

// tickLoop runs periodic work until ctx ends.
func (c *Cluster) tickLoop(ctx context.Context) {
	ticker := time.NewTicker(TickInterval)
	defer ticker.Stop()
	defer c.loads.catchUp.lastTick.Store(0)
	for n := uint64(1); ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		c.loads.catchUp.recordTick()
		c.tick(n, c.cfg.Now())
	}
}

// tick runs the work that is due at tick n.
func (c *Cluster) tick(n uint64, now time.Duration) {
	c.cfg.Ledger.NextEpoch()
	for _, p := range c.peers.all() {
		c.maintainPeer(p, now)
	}
	c.loads.claims.removeExpired(now)
	c.loads.contenders.nextTick()
	c.owners.finishHandovers(now)
	for _, s := range c.services {
		if s.Tick != nil {
			s.Tick(n, now)
		}
	}
	every := func(d time.Duration) bool { return n%uint64(d/TickInterval) == 0 }
	if every(4 * TickInterval) {
		for _, p := range c.peers.all() {
			c.blocks.acknowledge(p)
		}
		c.manager.removeGonePeers()
	}
	if every(4*TickInterval) || !c.readiness.synced.Load() { // a new node takes several rounds to get ready
		c.blocks.startRepairs(now)
	}
	if every(checkpointEvery) {
		for _, p := range c.peers.all() {
			if l := p.connected(); l != nil {
				p.repair.checkpoint(now - l.Silence())
			}
		}
	}
	if every(agesEvery) {
		c.blocks.sendAges(now)
		for _, p := range c.peers.all() {
			p.announced.removeExpired(c.cfg.Map, now)
		}
	}
}

// maintainPeer does the periodic work for one peer.
func (c *Cluster) maintainPeer(p *Peer, now time.Duration) {
	c.manager.endSilentLease(p, now)
	if p.connected() == nil {
		c.fallback.maintain(p, now)
		return
	}
	p.fallback.warnDue = 0
	c.blocks.revealGap(p)
	p.mu.Lock()
	due := now >= p.heldDue
	if p.needsSubtotals.Load() {
		state.Wake(c.flushDue)
	}
	p.mu.Unlock()
	if due {
		c.loads.syncHeldSet(p, now)
		c.services.resync(p, now)
	}
}

// Deltas, changes of reservations and subtotals are batched into one write for each peer, because
// waking the receiving process costs more than the data.
//
// flushDelay is the minimum delay of a flush, since a request often starts and ends within it.
const flushDelay = time.Millisecond

// flushLoop flushes whenever there are updates, until ctx ends.
func (c *Cluster) flushLoop(ctx context.Context) {
	pause := time.NewTimer(c.cfg.FlushEvery)
	defer pause.Stop()
	for flushed := c.cfg.Now(); ; flushed = c.cfg.Now() {
		select {
		case <-ctx.Done():
			return
		case <-c.flushDue:
		}
		pause.Reset(c.untilFlush(flushed))
		select {
		case <-ctx.Done():
			return
		case <-c.blocks.outbox.full:
		case <-pause.C:
		}
		select {
		case <-c.flushDue: // this flush covers what came during the pause
		default:
		}
		c.flush()
	}
}

// untilFlush returns how long the next flush waits, given the time of the last one.
func (c *Cluster) untilFlush(last time.Duration) time.Duration {
	return max(last+c.cfg.FlushEvery-c.cfg.Now(), flushDelay)
}

// flush sends all pending updates to each peer.
func (c *Cluster) flush() {
	// The peers flush as often as this node. After two flushes, their own reports of load are
	// therefore newer than an owner's answer.
	c.cfg.Ledger.NextEpoch()
	senders := c.services.flush()
	updates := c.blocks.outbox.take()
	subtotals := c.loads.changedLoads()
	for _, p := range c.peers.all() {
		// A full outbox has dropped changes, so each peer must see a gap and repair.
		if updates.lost {
			c.blocks.skipDelta(p)
		}
		l := p.connected()
		if l == nil {
			c.fallback.send(p, &updates)
			continue
		}
		l.Hold()
		p.changes.flush(p)
		c.loads.sendLoads(p, subtotals)
		c.blocks.sendBatch(p, l, &updates)
		for _, send := range senders {
			notify(send, p)
		}
		if l.Queued(link.Urgent) > 0 { // an acknowledgement alone is not worth a write
			c.blocks.acknowledge(p)
		}
		l.Flush()
	}
}

// Open registers a backend under a number. Call it after the router has taken the number and before
// the backend can be chosen.
func (c *Cluster) Open(s state.BackendNumber, id string) {
	e := c.loads.openBackend(s, id)
	if e == nil {
		c.cfg.Logger.Error("backend is not shared with the cluster: another one has its key; rename it", "backend", id)
		return
	}
	e.generation.Store(c.facts.generation(id))
	if c.Ready() { // a starting node's backends are not new to the cluster
		c.loads.markNew(e)
	}
	c.owners.assignOwner(e)
	if owner := c.owners.view.Load().peer(s); owner != nil && c.cfg.Ledger.Own(s).Active > 0 {
		c.loads.scheduleHeldSet(owner)
	}
	c.services.changed()
	for _, s := range c.services {
		notify(s.BackendOpened, e.key)
	}
	for _, p := range c.peers.all() {
		p.repair.requestNewBackends() // earlier deltas for this backend were dropped
	}
	e.requested.Store(true)
}

// Close removes the backend with a number. Its running requests go on counting at the peers. Call
// it before the router frees the number.
func (c *Cluster) Close(s state.BackendNumber) {
	e := c.backends.withNumber(s)
	if e != nil {
		c.loads.closeBackend(e)
		for _, s := range c.services {
			notify(s.BackendClosed, e.key)
		}
	}
	c.cfg.Ledger.SetRole(s, ledger.Owner)
	c.services.changed()
}

// Restarted starts a new generation of a backend on all nodes, because its engine lost its cache.
// It does nothing if a peer has already reported the same restart.
func (c *Cluster) Restarted(s state.BackendNumber) {
	e := c.backends.withNumber(s)
	if e == nil {
		c.cfg.Map.Void(s)
		return
	}
	now := c.cfg.Now()
	if at := e.adopted.Swap(0); at != 0 && now-time.Duration(at) < sameRestart {
		return
	}
	next := e.generation.Add(1)
	c.cfg.Map.Void(s)
	c.facts.publishGeneration(e.id, next)
}

// Flushed starts a new generation of a backend on all nodes, because this node has had its cache
// cleared. Unlike a restart, no peer can have reported that already.
func (c *Cluster) Flushed(s state.BackendNumber) {
	if e := c.backends.withNumber(s); e != nil {
		e.adopted.Store(0)
	}
	c.Restarted(s)
}
