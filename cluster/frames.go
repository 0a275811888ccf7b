package cluster

import (
	"errors"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
)

// linkHandler receives the events of links. Each link's reader calls it in order; slow work goes to the
// peer's workers.
type linkHandler struct{ c *Cluster }

// Check refuses incompatible nodes. Membership does the same, but a link can arrive without it.
func (h linkHandler) Check(peer *link.Hello) error {
	if h.c.cfg.AgentsOnly {
		return errors.New("this node takes agents only: start it with --cluster-secret-file, --gossip, --link or --join to have peers")
	}
	own := h.c.hello()
	var faults state.Faults
	faults.Want(peer.Node != own.Node, "both nodes are named %q: give each a unique name", own.Node)
	faults.Want(peer.Cluster == own.Cluster, "cluster name %q here, %q at %s", own.Cluster, peer.Cluster, peer.Node)
	for _, name := range []string{own.Node, peer.Node} {
		faults.Want(!h.c.isWaiting(name), "the cluster is at its limit of %d nodes, and %s waits for a place", h.c.cfg.MaxNodes, name)
	}
	faults.Want(peer.KeyCheck == own.KeyCheck, "hash keys differ: check value %016x here, %016x at %s", own.KeyCheck, peer.KeyCheck, peer.Node)
	if p := h.c.peers.get(peer.Node); p != nil {
		l := p.connected()
		faults.Want(l == nil || l.Boot() == peer.Boot, "another node named %q is linked with %s: give each a unique name", peer.Node, own.Node)
	}
	faults.Want(peer.BlockSize == own.BlockSize || h.c.cfg.MixedBlockSizes, "block size %d here, %d at %s", own.BlockSize, peer.BlockSize, peer.Node)
	return errors.Join(faults...)
}

// Up, Down and Frame implement link.Receiver.
func (h linkHandler) Up(l *link.Peer) { h.c.linkUp(l) }

func (h linkHandler) Down(l *link.Peer, _ error) { h.c.linkDown(l) }

func (h linkHandler) Frame(l *link.Peer, kind byte, body []byte) { h.c.handleFrame(l, kind, body) }

// linkUp attaches a new link and sends the peer this node's state.
func (c *Cluster) linkUp(l peerLink) {
	p := c.leasePeer(l)
	if p == nil {
		l.Close(errors.New("too many nodes: cannot track this node's reservations"))
		return
	}
	p.in.begin()
	p.repair.begin(l.Boot(), c.cfg.Now())
	p.inbox.Clear()
	p.link.Store(&attached{l})
	c.endFallback(p)
	c.owners.rebuildView()
	c.facts.sendAll(p)
	p.mu.Lock()
	p.sentHolds = true
	p.needsSubtotals.Store(true) // sent with the next flush, in order with the changes
	p.mu.Unlock()
	c.loads.syncHeldSet(p, c.cfg.Now())
	p.resyncDue.Store(true)
	c.services.resync(p, c.cfg.Now())
	c.FleetChanged()
	for _, s := range c.services {
		notify(s.LinkUp, p)
	}
	c.startWorkers(p)
}

// linkDown ends a link. What the peer holds counts until its lease is over.
func (c *Cluster) linkDown(l peerLink) {
	p := c.peers.get(l.Name())
	if p == nil || !p.detach(l) {
		return
	}
	p.mu.Lock()
	p.lastSeen = c.cfg.Now() - l.Silence()
	p.mu.Unlock()
	p.announced.removeAll(c.cfg.Map)
	p.out.endLink()
	p.calls.abandon()
	for _, s := range c.services {
		notify(s.LinkDown, p)
	}
}

// handleFrame dispatches one frame. Frames that requests wait for are handled at once.
func (c *Cluster) handleFrame(l peerLink, kind byte, body []byte) {
	p := c.peers.get(l.Name())
	if p == nil || p.connected() != l {
		return
	}
	r := wire.NewReader(body)
	switch kind {
	case wire.Reserve:
		c.loads.handleReserve(p, l, &r)
	case wire.Granted, wire.Refused:
		p.health.RecordAnswer()
		p.calls.deliver(kind == wire.Granted, &r)
	case wire.Claim:
		c.loads.handleClaim(p, &r)
	case wire.Claimed:
		c.loads.handleClaimed(p, &r)
	case wire.Changes:
		c.loads.handleChanges(p, &r)
	case wire.HeldSet:
		c.loads.handleHeldSet(p, &r)
	case wire.Subtotals:
		c.loads.handlePeerLoads(p, p, &r)
	case wire.RelayOffer: // from a node of 0.2.0; this node sends its updates itself
	case wire.RelayedSubtotals:
		c.loads.handleRelayedLoads(p, &r)
	case wire.Ages:
		c.blocks.handleAges(p, &r)
	case wire.Ack:
		c.blocks.handleAck(p, &r)
	case wire.PageAck:
		p.window.handleAck(&r)
	case wire.Digest:
		c.enqueue(p, p.digests, kind, body)
	case wire.Delta:
		if len(body) <= smallDelta && p.inbox.idle() {
			c.blocks.applyDelta(p, &r, &p.run)
			return
		}
		c.enqueue(p, p.inbox, kind, body)
	case wire.Page, wire.PageEnd, wire.Roster, wire.Facts:
		c.enqueue(p, p.inbox, kind, body)
	default:
		if !c.services.handle(p, kind, body) {
			c.metrics.malformed.WithLabelValues("unknown_kind").Inc()
		}
	}
}

// enqueue queues a frame for a worker. If the mailbox is full, it schedules a repair.
func (c *Cluster) enqueue(p *Peer, m *Mailbox, kind byte, body []byte) {
	if !m.Put(kind, body) {
		p.repair.request()
		p.announced.unexpectAll(c.cfg.Map)
	}
}

// applyQueued applies one frame; run is scratch.
func (c *Cluster) applyQueued(p *Peer, m queuedFrame, run *wire.Run) {
	r := wire.NewReader(m.body)
	switch m.kind {
	case wire.Delta:
		c.blocks.applyDelta(p, &r, run)
		return
	case wire.Page:
		c.blocks.applyPage(p, &r, run, len(m.body))
	case wire.PageEnd:
		c.blocks.handlePageEnd(p, &r)
	case wire.Facts:
		if c.facts.handleFacts(&r) > 0 {
			p.Malformed(m.kind)
		}
	case wire.Roster:
		c.fleet.handleRoster(p, m.body)
		c.followRoster(p)
	}
	if r.Bad() {
		p.Malformed(m.kind)
	}
}
