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

// A member is a node that gossip knows, a link is the connection to it, and a Peer is what this node keeps about it. Each backend has an
// owner, the node that books requests on it; the view v says which. A backend's generation counts the losses of its cache. A boot
// identifies one run of a node's process, and a roster is a peer's list of its backends and settings.
//
// A location says that a backend holds a block of a prompt. A peer is Dirty if it has missed changes to the locations and has not fetched
// them since. Divergence is how many locations this node lacked at its last comparison with a peer. Held counts a node's reservations.

// statusReader describes the cluster's parts for status and for metrics. It changes nothing.
type statusReader struct {
	*shared
	owners    *ownership
	loads     *Loads
	facts     *factStore
	readiness *readiness
}

func (r *statusReader) read() state.ClusterStatus {
	v := r.owners.view.Load()
	owned := make(map[string]int)
	for _, e := range r.backends.all() {
		owned[v.names[v.owner(e.number)]]++
	}
	s := state.ClusterStatus{
		Owner:        func(id string) string { return v.names[v.backendOwner(ring.Key(id))] },
		Generation:   r.generationOf,
		RefusedNodes: r.members.Refusals(),
		Health:       make(map[string]map[string]string), Divergence: make(map[string]int64),
	}
	s.Members = append(s.Members, r.selfStatus(owned[r.cfg.Node]))
	urls := r.backendURLs()
	for _, m := range r.members.Members() {
		if m.Name != r.cfg.Node {
			s.Members = append(s.Members, r.memberStatus(&m, owned[m.Name], urls))
		} else {
			s.Members[0].State = stateOf(&m)
		}
	}
	for _, p := range r.peers.all() {
		r.addPeerStatus(&s, p)
	}
	s.Refused, s.Degraded = r.loads.count.refused.Load(), r.loads.count.degraded.Load()
	return s
}

func (r *statusReader) generationOf(id string) uint64 {
	if e := r.backends.withKey(ring.Key(id)); e != nil {
		return e.generation.Load()
	}
	return 0
}

func (r *statusReader) selfStatus(owned int) state.Member {
	return state.Member{
		Name: r.cfg.Node, Address: r.members.Address(), State: member.Alive.String(), Ready: r.readiness.ready.Load(), Boot: bootName(r.cfg.Boot),
		Link: "self", Owned: owned, Held: r.cfg.Ledger.HeldBy(ledger.Self), Client: r.cfg.Client, Admin: r.cfg.Admin, Version: r.cfg.Version,
	}
}

// bootName formats a boot number as the logs do.
func bootName(boot uint64) string { return strconv.FormatUint(boot, 10) }

func (r *statusReader) memberStatus(m *member.Member, owned int, urls map[string]string) state.Member {
	s := state.Member{
		Name: m.Name, Address: m.Address, State: stateOf(m), Boot: bootName(m.Meta.Boot),
		Link: "down", Owned: owned, Client: m.Meta.Client, Admin: m.Meta.Admin, Differs: r.configDifferences(m, urls),
	}
	p := r.peers.get(m.Name)
	if p == nil {
		return s
	}
	p.mu.Lock()
	s.Version = p.version
	p.mu.Unlock()
	s.Dirty = p.out.dirty.Load()
	s.LagMS = float64(p.out.lag.Load()) / 1e6
	s.Held = r.cfg.Ledger.HeldBy(p.holder)
	if l := p.connected(); l != nil {
		s.Link, s.RTTMS = "up", float64(l.RTT().Microseconds())/1e3
		s.Ready = p.ready.Load()
	} else if r.owners.isLive(m.Name) {
		s.Fallback = r.cfg.fallbackOf(m)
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
func (r *statusReader) configDifferences(m *member.Member, urls map[string]string) string {
	var list []string
	if m.Meta.BlockSize != r.cfg.BlockSize {
		list = append(list, fmt.Sprintf("block-size %d, here %d: locations are not shared", m.Meta.BlockSize, r.cfg.BlockSize))
	}
	if p := r.peers.get(m.Name); p != nil {
		if p.outdatedBoot.Load() == m.Meta.Boot {
			return outdatedRelease
		}
		list = append(list, p.otherURLs(urls)...)
		if l := p.connected(); l != nil && l.Hello().CBR != r.cfg.CBR {
			list = append(list, fmt.Sprintf("prompt hashing version %d, here %d: locations are not shared", l.Hello().CBR, r.cfg.CBR))
		}
	}
	if m.Meta.MaxProtocol != maxProtocol {
		list = append(list, fmt.Sprintf("protocol up to %d, here %d", m.Meta.MaxProtocol, maxProtocol))
	}
	switch settings := r.otherSettings(m.Name); {
	case len(settings) > 0:
		list = append(list, settings...)
	case r.facts.settingsDiffer(m.Name) && !r.hasSettingsOf(m.Name):
		list = append(list, "settings differ")
	}
	return strings.Join(list, "; ")
}

func (r *statusReader) addPeerStatus(s *state.ClusterStatus, p *Peer) {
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

// backendURLs returns the URLs of this node's backends by ID.
func (r *statusReader) backendURLs() map[string]string {
	urls := make(map[string]string)
	if r.cfg.Fleet != nil { // a SimNode has none
		for _, b := range r.cfg.Fleet.Backends() {
			urls[b.ID] = b.URL
		}
	}
	return urls
}

// hasSettingsOf reports whether a peer's link brings its settings, which say more than their digest.
func (r *statusReader) hasSettingsOf(name string) bool {
	p := r.peers.get(name)
	if p == nil || p.connected() == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.settings) > 0
}

// otherSettings describes each setting in which a peer's last roster differs from this node.
func (r *statusReader) otherSettings(name string) (list []string) {
	if p := r.peers.get(name); p != nil {
		for _, d := range r.facts.differences(p) {
			list = append(list, d.String())
		}
	}
	return list
}
