package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kvca/cluster/member"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// Status is this node's view of the cluster.
type Status struct {
	// Members are all nodes that are known, this one first.
	Members []Member
	// Owners tells the owner of a backend.
	Owners func(id string) string
	// Generation tells a backend's generation.
	Generation func(id string) uint64
	// Health is how peers see backends: by backend and node.
	Health map[string]map[string]string
	// Refused and Degraded count this node's reservations.
	Refused, Degraded uint64
	// Divergence is how many locations each peer had at the last comparison
	// that this node lacked.
	Divergence map[string]int64
}

// Member is one node as this one sees it.
type Member struct {
	Name    string
	Address string // of its gossip
	State   string // alive, suspect, left, dead, or waiting for a place in a full cluster
	Ready   bool
	Boot    string
	LagMS   float64 // until it had applied the latest delta
	Dirty   bool    // it missed a delta and has not repaired since
	Link    string  // self, up or down
	RTTMS   float64
	Owned   int // backends
	// Held are its reservations on backends of this node.
	Held          int
	Client, Admin string
	// Version is the program's version, or "" if not yet known.
	Version string
	// Differs lists the tolerated differences in its configuration.
	Differs string
}

// Status describes the cluster as this node sees it now.
func (c *Cluster) Status() Status {
	v := c.owners.view.Load()
	owned := make(map[string]int)
	for _, e := range c.backends.all() {
		owned[v.names[v.owner(e.slot)]]++
	}
	s := Status{
		Owners: v.OwnerName, Generation: c.generationOf,
		Health: make(map[string]map[string]string), Divergence: make(map[string]int64),
	}
	s.Members = append(s.Members, c.selfStatus(owned[c.cfg.Node]))
	for _, m := range c.members.Members() {
		if m.Name != c.cfg.Node {
			s.Members = append(s.Members, c.memberStatus(&m, owned[m.Name]))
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

// OwnerName returns the name of the owner of a backend.
func (v *View) OwnerName(id string) string { return v.ring.Owner(ring.Key(id)) }

func (c *Cluster) generationOf(id string) uint64 {
	if e := c.backends.withKey(ring.Key(id)); e != nil {
		return e.generation.Load()
	}
	return 0
}

func (c *Cluster) selfStatus(owned int) Member {
	return Member{
		Name: c.cfg.Node, Address: c.members.Address(), State: member.Alive.String(), Ready: c.Ready(), Boot: bootName(c.cfg.Boot),
		Link: "self", Owned: owned, Held: c.cfg.Ledger.HeldBy(ledger.Self), Client: c.cfg.Client, Admin: c.cfg.Admin, Version: c.cfg.Version,
	}
}

// bootName formats a boot number as the logs do.
func bootName(boot uint64) string { return strconv.FormatUint(boot, 10) }

func (c *Cluster) memberStatus(m *member.Member, owned int) Member {
	s := Member{
		Name: m.Name, Address: m.Address, State: stateOf(m), Boot: bootName(m.Meta.Boot),
		Link: "down", Owned: owned, Client: m.Meta.Client, Admin: m.Meta.Admin, Differs: c.configDifferences(m),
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
func (c *Cluster) configDifferences(m *member.Member) string {
	var list []string
	if m.Meta.BlockSize != c.cfg.BlockSize {
		list = append(list, fmt.Sprintf("block-size %d, here %d: locations are not shared", m.Meta.BlockSize, c.cfg.BlockSize))
	}
	if p := c.peers.get(m.Name); p != nil {
		if l := p.connected(); l != nil && l.Hello().CBR != c.cfg.CBR {
			list = append(list, fmt.Sprintf("prompts are named by version %d, here %d: locations are not shared", max(l.Hello().CBR, 1), c.cfg.CBR))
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

func (c *Cluster) otherSettings(name string) (list []string) {
	p := c.peers.get(name)
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, flag := range slices.Sorted(maps.Keys(p.settings)) {
		if here, there := c.cfg.Settings[flag], p.settings[flag]; here != there {
			list = append(list, fmt.Sprintf("%s %s, here %s", flag, there, here))
		}
	}
	return list
}

func (c *Cluster) addPeerStatus(s *Status, p *Peer) {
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
