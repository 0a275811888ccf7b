package cluster

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/member"
	"kvca/internal/collect"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// statusReader describes the cluster's parts for status and for metrics. It changes nothing.
type statusReader struct {
	*shared
	owners    *ownership
	loads     *Loads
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
	for _, m := range r.members.Members() {
		if m.Name != r.cfg.Node {
			s.Members = append(s.Members, r.memberStatus(&m, owned[m.Name]))
		} else {
			s.Members[0].State = stateOf(&m)
		}
	}
	for _, p := range r.peers.all() {
		p.repair.mu.Lock()
		s.Divergence[p.name] = int64(p.repair.found)
		p.repair.mu.Unlock()
	}
	for _, service := range r.services {
		notify(service.Status, &s)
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
		Link: "self", Owned: owned, Held: r.cfg.Ledger.HeldBy(ledger.Self), Client: r.cfg.Client, Admin: r.cfg.Admin,
	}
}

// bootName formats a boot number as the logs do.
func bootName(boot uint64) string { return strconv.FormatUint(boot, 10) }

func (r *statusReader) memberStatus(m *member.Member, owned int) state.Member {
	s := state.Member{
		Name: m.Name, Address: m.Address, State: stateOf(m), Boot: bootName(m.Meta.Boot),
		Link: "down", Owned: owned, Client: m.Meta.Client, Admin: m.Meta.Admin, Differs: r.configDifferences(m),
	}
	p := r.peers.get(m.Name)
	if p == nil {
		return s
	}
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
func (r *statusReader) configDifferences(m *member.Member) string {
	var list []string
	if m.Meta.BlockSize != r.cfg.BlockSize {
		list = append(list, fmt.Sprintf("block-size %d, here %d: locations are not shared", m.Meta.BlockSize, r.cfg.BlockSize))
	}
	if p := r.peers.get(m.Name); p != nil {
		if p.outdatedBoot.Load() == m.Meta.Boot {
			return outdatedRelease
		}
		if l := p.connected(); l != nil && l.Hello().CBR != r.cfg.CBR {
			list = append(list, fmt.Sprintf("prompt hashing version %d, here %d: locations are not shared", l.Hello().CBR, r.cfg.CBR))
		}
	}
	if m.Meta.MaxProtocol != maxProtocol {
		list = append(list, fmt.Sprintf("protocol up to %d, here %d", m.Meta.MaxProtocol, maxProtocol))
	}
	return strings.Join(list, "; ")
}

// registerState adds what is read when metrics are gathered.
func (r *statusReader) registerState(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	node := collect.One(func() *statusReader { return r })
	node.Gauge("kvca_cluster_ready", "1 once the initial sync with peers has finished or timed out.",
		func(r *statusReader) float64 { return collect.Bool(r.readiness.ready.Load()) })
	node.Gauge("kvca_cluster_owned_backends", "Backends that this node owns.",
		func(r *statusReader) float64 { return float64(r.owners.countOwned()) })
	peers := collect.Rows(r.peers.all, func(p *Peer) []string { return []string{p.name} }, "peer")
	peers.Gauge("kvca_cluster_lag_seconds", "Time from learning a location until the peer applied it, for the latest update.",
		func(p *Peer) float64 { return float64(p.out.lag.Load()) / 1e9 })
	peers.Gauge("kvca_cluster_peer_dirty", "1 if the peer missed a block map update, until its next repair.",
		func(p *Peer) float64 { return collect.Bool(p.out.dirty.Load()) })
	peers.Gauge("kvca_cluster_peer_reservations", "Reservations that the peer holds on backends that this node owns.",
		func(p *Peer) float64 { return float64(r.cfg.Ledger.HeldBy(p.holder)) })
	reg.MustRegister(node, peers)
}
