package cluster

import (
	"slices"
	"sync"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/ledger"
)

// admission turns members and incoming links into peers.
type admission struct {
	// mu is held while peers are added and removed, so that none is removed before its lease begins.
	mu       sync.Mutex
	known    []member.Member // the live members, as last reported
	leftOut  map[string]bool // those for which no holder number is free yet
	departed departedPeers
}

// membersChanged receives the live members, on the membership's goroutine.
func (c *Cluster) membersChanged(live []member.Member) {
	c.admission.mu.Lock()
	defer c.admission.mu.Unlock()
	c.admission.known = live
	c.updatePeers()
}

// updatePeers creates a peer for each live member that can get a holder number. A departed node keeps
// its number until its lease ends; removeGonePeers then calls this again. The caller holds admission.mu.
func (c *Cluster) updatePeers() {
	others := make([]member.Member, 0, len(c.admission.known))
	targets := make([]link.Target, 0, len(c.admission.known))
	leftOut := make(map[string]bool)
	for _, m := range c.admission.known {
		if m.Name == c.cfg.Node {
			continue
		}
		if c.peers.getOrCreate(m.Name) == nil {
			if leftOut[m.Name] = true; !c.admission.leftOut[m.Name] {
				c.cfg.Logger.Info("node joins as soon as the lease of a departed node has expired", "node", m.Name, "most", ledger.MaxHolders)
			}
			continue
		}
		others = append(others, m)
		targets = append(targets, link.Target{Name: m.Name, Boot: m.Meta.Boot, Addr: m.Meta.Link})
	}
	c.admission.leftOut = leftOut
	c.live.Store(&others)
	c.FleetChanged()
	c.links.SetPeers(targets)
	c.owners.rebuildView()
	state.Wake(c.readiness.progress)
}

// leasePeer returns the peer for a new link and starts its lease. It returns nil if no holder number is
// free.
func (c *Cluster) leasePeer(l peerLink) *Peer {
	c.admission.mu.Lock()
	defer c.admission.mu.Unlock()
	p := c.peers.getOrCreate(l.Name())
	if p != nil {
		c.startLease(p, l)
		c.admission.departed.restore(p)
	}
	return p
}

// startLease starts the peer's lease, and releases what an earlier boot of it held.
func (c *Cluster) startLease(p *Peer, l peerLink) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.boot != l.Boot() {
		if p.leased {
			c.cfg.Ledger.DropAt(p.holder, c.cfg.Now())
			c.services.expire(p)
		}
		p.boot = l.Boot()
		p.out.takeUnsent() // the new process fetches a snapshot
	}
	p.leased, p.lastSeen = true, c.cfg.Now()
}

// removeGonePeers removes peers without membership, link or lease, and gives their holder numbers to
// members that had none.
func (c *Cluster) removeGonePeers() {
	c.admission.mu.Lock()
	defer c.admission.mu.Unlock()
	freed := false
	for _, p := range c.peers.all() {
		p.mu.Lock()
		leased := p.leased
		p.mu.Unlock()
		if c.owners.isLive(p.name) || leased || p.connected() != nil {
			continue
		}
		c.workers.end(p)
		c.peers.remove(p)
		c.admission.departed.keep(p)
		p.announced.removeAll(c.cfg.Map)
		c.cfg.Ledger.DropAt(p.holder, c.cfg.Now())
		c.services.expire(p)
		c.metrics.divergence.DeleteLabelValues(p.name)
		freed = true
	}
	if freed && len(c.admission.leftOut) > 0 {
		c.updatePeers()
	}
}

// isWaiting reports whether a node is waiting because the cluster is full.
func (c *Cluster) isWaiting(name string) bool {
	return slices.ContainsFunc(c.members.Members(), func(m member.Member) bool { return m.Name == name && m.Waiting })
}
