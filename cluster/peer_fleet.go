package cluster

import (
	"fmt"
	"slices"

	"kvca/cluster/link"
	"kvca/state"
	"kvca/state/ring"
)

// peerFleet is an immutable set of the backends that a peer has. nil stands for a peer that has not
// listed them yet, and is assumed to have all.
type peerFleet struct {
	keys []uint64 // sorted
	// standsIn is whether the peer owns backends in place of nodes that lack them.
	standsIn bool
}

func (f *peerFleet) has(key uint64) bool {
	if f == nil {
		return true
	}
	_, found := slices.BinarySearch(f.keys, key)
	return found
}

// followRoster updates the owners after a part of a peer's list of backends has come.
func (c *Cluster) followRoster(p *Peer) {
	p.mu.Lock()
	roster, complete := p.roster, p.hasRoster && p.partialRoster == nil
	syncing := p.syncing
	p.mu.Unlock()
	if !complete {
		return
	}
	fleet := &peerFleet{standsIn: p.supports(link.PartialFleets)}
	for _, b := range roster {
		fleet.keys = append(fleet.keys, ring.Key(b.ID))
	}
	slices.Sort(fleet.keys)
	old := p.fleet.Swap(fleet)
	if old == nil || old.standsIn != fleet.standsIn || !slices.Equal(old.keys, fleet.keys) {
		c.owners.rebuildView()
	}
	source := p.ready.Load() && !syncing
	if source && !c.readiness.synced.Load() {
		p.repair.requestNewBackends() // it may have had fewer, or no map, when it was last asked
	}
	p.repair.describe(p.ready.Load(), source)
	state.Wake(c.readiness.progress)
}

// backendOwner returns the index of the owner of a backend that this node has: the first node in the
// key's rendezvous order that has it too.
func (v *View) backendOwner(key uint64) int {
	first := v.ring.Index(key)
	if v.fleets[first].has(key) {
		return first
	}
	return v.ring.IndexAmong(key, func(i int) bool {
		f := v.fleets[i]
		return f == nil || f.standsIn && f.has(key)
	})
}

// otherURLs describes the backends that have one ID and different URLs here and at a peer.
func (p *Peer) otherURLs(own map[string]string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	var ids []string
	for _, b := range p.roster {
		if url, known := own[b.ID]; known && url != b.URL {
			ids = append(ids, b.ID)
		}
	}
	switch len(ids) {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("backend %s has another URL", ids[0])}
	}
	return []string{fmt.Sprintf("backend %s and %d more have other URLs", ids[0], len(ids)-1)}
}

// backendURLs returns the URLs of this node's backends by ID.
func (c *Cluster) backendURLs() map[string]string {
	urls := make(map[string]string)
	if c.cfg.Fleet != nil { // a SimNode has none
		for _, b := range c.cfg.Fleet.Backends() {
			urls[b.ID] = b.URL
		}
	}
	return urls
}
