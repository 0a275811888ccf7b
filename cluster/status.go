package cluster

import (
	"fmt"
	"strconv"
	"strings"

	"kvca/cluster/member"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// Status describes the cluster as this node sees it now.
func (c *Cluster) Status() state.ClusterStatus {
	v := c.owners.view.Load()
	owned := make(map[string]int)
	for _, e := range c.backends.all() {
		owned[v.names[v.owner(e.slot)]]++
	}
	s := state.ClusterStatus{
		Owner:        func(id string) string { return v.names[v.backendOwner(ring.Key(id))] },
		Generation:   c.generationOf,
		RefusedNodes: c.members.Refusals(),
		Health:       make(map[string]map[string]string), Divergence: make(map[string]int64),
	}
	s.Members = append(s.Members, c.selfStatus(owned[c.cfg.Node]))
	urls := c.backendURLs()
	for _, m := range c.members.Members() {
		if m.Name != c.cfg.Node {
			s.Members = append(s.Members, c.memberStatus(&m, owned[m.Name], urls))
		} else {
			s.Members[0].State = stateOf(&m)
		}
	}
	for _, p := range c.peers.all() {
		c.addPeerStatus(&s, p)
	}
	s.Refused, s.Degraded = c.loads.count.refused.Load(), c.loads.count.degraded.Load()
	return s
}

// OwnerName returns the name of the owner of a key by its id, among all nodes. That is a backend's
// owner too, unless the node lacks the backend.
func (v *View) OwnerName(id string) string { return v.ring.Owner(ring.Key(id)) }

func (c *Cluster) generationOf(id string) uint64 {
	if e := c.backends.withKey(ring.Key(id)); e != nil {
		return e.generation.Load()
	}
	return 0
}

func (c *Cluster) selfStatus(owned int) state.Member {
	return state.Member{
		Name: c.cfg.Node, Address: c.members.Address(), State: member.Alive.String(), Ready: c.Ready(), Boot: bootName(c.cfg.Boot),
		Link: "self", Owned: owned, Held: c.cfg.Ledger.HeldBy(ledger.Self), Client: c.cfg.Client, Admin: c.cfg.Admin, Version: c.cfg.Version,
	}
}

// bootName formats a boot number as the logs do.
func bootName(boot uint64) string { return strconv.FormatUint(boot, 10) }

func (c *Cluster) memberStatus(m *member.Member, owned int, urls map[string]string) state.Member {
	s := state.Member{
		Name: m.Name, Address: m.Address, State: stateOf(m), Boot: bootName(m.Meta.Boot),
		Link: "down", Owned: owned, Client: m.Meta.Client, Admin: m.Meta.Admin, Differs: c.configDifferences(m, urls),
	}
	p := c.peers.get(m.Name)
	if p == nil {
		return s
	}
	p.mu.Lock()
	s.Version = p.version
	p.mu.Unlock()
	s.Dirty = p.out.dirty.Load()
	s.LagMS = float64(p.out.lag.Load()) / 1e6
	s.Held = c.cfg.Ledger.HeldBy(p.holder)
	if l := p.connected(); l != nil {
		s.Link, s.RTTMS = "up", float64(l.RTT().Microseconds())/1e3
		s.Ready = p.ready.Load()
	} else if c.owners.isLive(m.Name) {
		s.Fallback = c.fallbackOf(m)
	}
	return s
}

// stateOf returns what status calls the state of a member.
func stateOf(m *member.Member) string {
	if m.Waiting {
		return member.WaitingState
	}
	return m.State.String()
}

// configDifferences names what of a member's configuration is not as here.
func (c *Cluster) configDifferences(m *member.Member, urls map[string]string) string {
	var list []string
	if m.Meta.BlockSize != c.cfg.BlockSize {
		list = append(list, fmt.Sprintf("block-size %d, here %d: locations are not shared", m.Meta.BlockSize, c.cfg.BlockSize))
	}
	if p := c.peers.get(m.Name); p != nil {
		list = append(list, p.otherURLs(urls)...)
		if l := p.connected(); l != nil && l.Hello().CBR != c.cfg.CBR {
			list = append(list, fmt.Sprintf("prompt hashing version %d, here %d: locations are not shared", max(l.Hello().CBR, 1), c.cfg.CBR))
		}
	}
	if m.Meta.MaxProtocol != maxProtocol {
		list = append(list, fmt.Sprintf("protocol up to %d, here %d", m.Meta.MaxProtocol, maxProtocol))
	}
	switch settings := c.otherSettings(m.Name); {
	case len(settings) > 0:
		list = append(list, settings...)
	case c.facts.settingsDiffer(m.Name):
		list = append(list, "settings differ")
	}
	return strings.Join(list, "; ")
}

func (c *Cluster) addPeerStatus(s *state.ClusterStatus, p *Peer) {
	p.repair.mu.Lock()
	s.Divergence[p.name] = int64(p.repair.found)
	p.repair.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, b := range p.roster {
		if s.Health[b.ID] == nil {
			s.Health[b.ID] = make(map[string]string)
		}
		s.Health[b.ID][p.name] = b.Health
	}
}
