package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/ledger"
)

// peerManager follows the other nodes as they come and go. Gossip reports a node as a member, and
// it gets a Peer. Its link then starts a lease, during which its reservations count. The Peer is
// removed once member, link and lease are all gone.
type peerManager struct {
	*shared
	owners    *ownership
	loads     *Loads
	facts     *factStore
	readiness *readiness
	fallback  *gossipFallback
	frames    *dispatcher

	// mu is held while peers are added and removed, so that none is removed before its lease
	// begins.
	mu       sync.Mutex
	known    []member.Member // the live members, as last reported
	leftOut  map[string]bool // those for which no holder number is free yet
	departed departedPeers
}

// membersChanged receives the live members, on the membership's goroutine.
func (pm *peerManager) membersChanged(live []member.Member) {
	pm.mu.Lock()
	defer pm.mu.Unlock()
	pm.known = live
	pm.updatePeers()
}

// updatePeers creates a peer for each live member that can get a holder number. A departed node
// keeps its number until its lease ends; removeGonePeers then calls this again. The caller holds
// pm.mu.
func (pm *peerManager) updatePeers() {
	others := make([]member.Member, 0, len(pm.known))
	targets := make([]link.Target, 0, len(pm.known))
	leftOut := make(map[string]bool)
	for _, m := range pm.known {
		if m.Name == pm.cfg.Node {
			continue
		}
		if m.Meta.Keys == member.KeysRequired {
			pm.keysRequired.Store(true)
		}
		if pm.peers.getOrCreate(m.Name) == nil {
			if leftOut[m.Name] = true; !pm.leftOut[m.Name] {
				pm.cfg.Logger.Info("node joins as soon as the lease of a departed node has expired", "node", m.Name, "most", ledger.MaxHolders)
			}
			continue
		}
		others = append(others, m)
		targets = append(targets, link.Target{Name: m.Name, Boot: m.Meta.Boot, Addr: m.Meta.Link})
	}
	pm.leftOut = leftOut
	pm.live.Store(&others)
	pm.services.changed()
	pm.links.SetPeers(targets)
	pm.owners.rebuildView()
	state.Wake(pm.readiness.progress)
}

// linkUp attaches a new link and sends the peer this node's state. That is its facts (versioned
// entries such as drains), its reservations on the backends that the peer owns (the held set), its
// load on each backend (the subtotals), and the state of its services.
func (pm *peerManager) linkUp(l peerLink) {
	p := pm.leasePeer(l)
	if p == nil {
		l.Close(errors.New("too many nodes: cannot track this node's reservations"))
		return
	}
	p.in.begin()
	p.repair.begin(l.Boot(), pm.cfg.Now())
	p.inbox.Clear()
	p.link.Store(&attached{l})
	pm.fallback.end(p)
	pm.owners.rebuildView()
	pm.facts.sendAll(p)
	p.factsLink.Store(&attached{l})
	p.mu.Lock()
	p.sentHolds = true           // the peer may still have reservations from an earlier link, so even an empty set is sent
	p.needsSubtotals.Store(true) // sent with the next flush, in order with the changes
	p.mu.Unlock()
	pm.loads.syncHeldSet(p, pm.cfg.Now())
	p.resyncDue.Store(true)
	pm.services.resync(p, pm.cfg.Now())
	pm.services.changed()
	for _, s := range pm.services {
		notify(s.LinkUp, p)
	}
	pm.frames.startWorkers(p)
	if !pm.services.describePeers() {
		p.repair.describe(true, true)
	}
}

// describe updates the owners, and what a new node may copy from the peer.
func (pm *peerManager) describe(p *Peer, d Description) {
	p.ready.Store(d.IsReady)
	slices.Sort(d.Keys)
	if old := p.fleet.Swap(&peerFleet{keys: d.Keys}); old == nil || !slices.Equal(old.keys, d.Keys) {
		pm.owners.rebuildView()
		if pm.loads.leftovers.count.Load() > 0 { // it may have got their backend just now
			pm.loads.scheduleHeldSet(p)
		}
	}
	// A peer that has the whole block map is a source, from which a new node can copy it.
	isSource := d.IsReady && !d.IsSyncing
	if isSource && !pm.readiness.synced.Load() {
		p.repair.requestNewBackends() // it may have had fewer, or no map, when it was last asked
	}
	p.repair.describe(d.IsReady, isSource)
	state.Wake(pm.readiness.progress)
}

// linkDown ends a link. What the peer holds counts until its lease is over. The blocks that it has
// announced as being computed are dropped, and the calls that await its answer are given up.
func (pm *peerManager) linkDown(l peerLink) {
	p := pm.peers.get(l.Name())
	if p == nil || !p.detach(l) {
		return
	}
	p.mu.Lock()
	p.lastSeen = pm.cfg.Now() - l.Silence()
	p.mu.Unlock()
	p.announced.removeAll(pm.cfg.Map)
	p.out.endLink()
	p.calls.abandon()
	pm.services.changed() // a peer that has left the members counted as live by this link
	for _, s := range pm.services {
		notify(s.LinkDown, p)
	}
}

// leasePeer returns the peer for a new link and starts its lease. It returns nil if no holder
// number is free.
func (pm *peerManager) leasePeer(l peerLink) *Peer {
	pm.mu.Lock()
	defer pm.mu.Unlock()
	p := pm.peers.getOrCreate(l.Name())
	if p != nil {
		pm.startLease(p, l)
		pm.departed.restore(p)
	}
	return p
}

// startLease starts the peer's lease, and releases what an earlier boot of it held.
func (pm *peerManager) startLease(p *Peer, l peerLink) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.boot != l.Boot() {
		if p.leased {
			pm.cfg.Ledger.DropAt(p.holder, pm.cfg.Now())
			pm.services.expire(p)
		}
		p.boot = l.Boot()
		p.unlistedLoads = nil
		p.out.takeUnsent() // the new process fetches a snapshot
	}
	p.leased, p.lastSeen = true, pm.cfg.Now()
}

// endSilentLease releases all that a peer holds, if it has sent nothing for a whole lease.
func (pm *peerManager) endSilentLease(p *Peer, now time.Duration) {
	if !p.expireLease(now) {
		return
	}
	pm.cfg.Ledger.DropAt(p.holder, now)
	pm.services.expire(p)
	pm.metrics.leases.Inc()
	if pm.owners.isLive(p.name) {
		pm.cfg.Logger.Warn("node is unresponsive; releasing its reservations", "peer", p.name, "lease", lease)
	}
	if l := p.connected(); l != nil {
		l.Close(fmt.Errorf("silent for %v", lease))
	}
}

// removeGonePeers removes peers without membership, link or lease, and gives their holder numbers
// to members that had none.
func (pm *peerManager) removeGonePeers() {
	pm.mu.Lock()
	defer pm.mu.Unlock()
	freed := false
	for _, p := range pm.peers.all() {
		p.mu.Lock()
		leased := p.leased
		p.mu.Unlock()
		if pm.owners.isLive(p.name) || leased || p.connected() != nil {
			continue
		}
		pm.frames.workers.end(p)
		pm.peers.remove(p)
		pm.departed.keep(p)
		p.announced.removeAll(pm.cfg.Map)
		pm.cfg.Ledger.DropAt(p.holder, pm.cfg.Now())
		pm.services.expire(p)
		pm.metrics.divergence.DeleteLabelValues(p.name)
		freed = true
	}
	if freed && len(pm.leftOut) > 0 {
		pm.updatePeers()
	}
}

// isWaiting reports whether a node is waiting because the cluster is full.
func (pm *peerManager) isWaiting(name string) bool {
	return slices.ContainsFunc(pm.members.Members(), func(m member.Member) bool { return m.Name == name && m.Waiting })
}

// linkHandler receives the events of links. Each link's reader calls it in order; slow work goes to
// the peer's workers.
type linkHandler struct{ c *Cluster }

// outdatedRelease is what logs and status say of a node that is too old for a link.
const outdatedRelease = "runs a release that is too old for a link: upgrade all nodes one release at a time"

// Check refuses incompatible nodes. Membership does the same, but a link can arrive without it.
func (h linkHandler) Check(peer *link.Hello) error {
	if h.c.cfg.AgentsOnly {
		return errors.New("this node accepts only forwarders: start it with --cluster-secret-file, --gossip, --link or --join to have peers")
	}
	own := h.c.hello()
	var faults state.Faults
	faults.Want(peer.Node != own.Node, "both nodes are named %q: give each a unique name", own.Node)
	faults.Want(peer.Cluster == own.Cluster, "cluster name %q here, %q at %s", own.Cluster, peer.Cluster, peer.Node)
	for _, name := range []string{own.Node, peer.Node} {
		faults.Want(!h.c.manager.isWaiting(name), "the cluster is at its limit of %d nodes, and %s waits until another node stops", h.c.cfg.MaxNodes, name)
	}
	faults.Want(peer.KeyCheck == own.KeyCheck, "hash keys differ: check value %016x here, %016x at %s", own.KeyCheck, peer.KeyCheck, peer.Node)
	isOutdated := peer.Extensions&link.Baseline != link.Baseline
	faults.Want(!isOutdated, "%s %s", peer.Node, outdatedRelease)
	if p := h.c.peers.get(peer.Node); p != nil {
		if isOutdated {
			p.outdatedBoot.Store(peer.Boot)
		}
		l := p.connected()
		faults.Want(l == nil || l.Boot() == peer.Boot, "another node named %q is linked with %s: give each a unique name", peer.Node, own.Node)
	}
	faults.Want(peer.BlockSize == own.BlockSize || h.c.cfg.MixedBlockSizes, "block size %d here, %d at %s", own.BlockSize, peer.BlockSize, peer.Node)
	return errors.Join(faults...)
}

// Up, Down and Frame implement link.Receiver.
func (h linkHandler) Up(l *link.Peer) { h.c.manager.linkUp(l) }

func (h linkHandler) Down(l *link.Peer, _ error) { h.c.manager.linkDown(l) }

func (h linkHandler) Frame(l *link.Peer, kind byte, body []byte) {
	h.c.frames.handleFrame(l, kind, body)
}

// Description is what the core needs to know of a peer.
type Description struct {
	// Keys are the keys of its backends. Only a node that has a backend owns it.
	Keys []uint64
	// IsSyncing says that it is ready only because its time ran out, and still lacks the cluster's
	// map.
	IsReady, IsSyncing bool
}
