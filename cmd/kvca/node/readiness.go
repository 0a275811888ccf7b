package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvca/cluster"
	"kvca/proxy/backend"
	"kvca/proxy/discovery"
	"kvca/proxy/timing"
	"kvca/state"
)

const (
	// peerFleetsTimeout bounds a starting node's wait for its peers' lists of backends.
	peerFleetsTimeout = 5 * time.Second
	// firstCheckTimeout bounds its wait for the first health checks of discovered backends.
	firstCheckTimeout = 3 * time.Second
	startupPoll       = 10 * time.Millisecond
	readinessPoll     = 250 * time.Millisecond
)

// Values of a backend's health.
const (
	healthStarting = "starting"
	healthHealthy  = "healthy"
	healthDraining = "draining"
)

// awaitDiscovery waits until the first backends are found, or borrowed from peers, and checked.
// Clients are held meanwhile: a restarted container gets requests before it is ready.
func (n *Node) awaitDiscovery(ctx context.Context) {
	pollUntil(ctx, peerFleetsTimeout, func() bool {
		if !n.discovery.Ready() {
			return false
		}
		if n.peers == nil || !slices.ContainsFunc(n.discovery.Status(), func(s state.SourceStatus) bool { return s.Backends == 0 }) {
			return true
		}
		_, complete := n.peers.PeerFleets()
		return complete
	})
	n.discovery.Reconcile()
	pollUntil(ctx, firstCheckTimeout, func() bool {
		return !slices.ContainsFunc(n.pool.Backends(), func(b *backend.Backend) bool { return b.Health() == healthStarting })
	})
}

func pollUntil(ctx context.Context, limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for ctx.Err() == nil && !done() {
		timing.Sleep(ctx, startupPoll)
	}
}

// lacksBackends says why this node can't serve what its peers serve, or returns "". Once the node
// has been able to, it always returns "": failing engines must not take gateways out of service.
func (n *Node) lacksBackends() string {
	if n.peers == nil || n.provedAble.Load() || n.discovering() || !n.pool.Ready() || !n.peers.Ready() {
		return ""
	}
	own := localFleet{backends: n.pool.Status(), sources: n.discovery.Status()}
	fleets, complete := n.peers.PeerFleets()
	for _, peer := range fleets {
		if why := own.shortfall(peer); why != "" {
			return why
		}
	}
	if own.hasHealthy() {
		n.provedAble.Store(true)
	} else if !complete && time.Since(n.created) < peerFleetsTimeout {
		return awaitsPeerFleets
	}
	return ""
}

const awaitsPeerFleets = "it has no healthy backend, and is waiting to learn whether its peers have one"

// reportReadiness tells the log and the peers while the node lacks backends. It returns when that
// can't happen any more, or ctx ends.
func (n *Node) reportReadiness(ctx context.Context) {
	logged := ""
	for !n.provedAble.Load() && timing.Sleep(ctx, readinessPoll) {
		why := n.lacksBackends()
		n.peers.SetLacksBackends(why != "")
		if why != "" && why != logged && why != awaitsPeerFleets {
			n.log.Warn("not ready: check this node's backends and discovery sources with kvca status", "because", why)
			logged = why
		}
	}
	if !n.provedAble.Load() {
		return
	}
	n.peers.SetLacksBackends(false)
	if logged != "" {
		n.log.Info("ready: the missing backends are available")
	}
}

// localFleet is what this node routes to.
type localFleet struct {
	backends []backend.Status
	sources  []state.SourceStatus
}

func (f localFleet) hasHealthy() bool {
	return slices.ContainsFunc(f.backends, func(b backend.Status) bool { return b.Health == healthHealthy })
}

func (f localFleet) serves(model string) bool {
	return slices.ContainsFunc(f.backends, func(b backend.Status) bool { return slices.Contains(b.Models, model) })
}

// shortfall says what a peer can serve and this node can't, or returns "".
func (f localFleet) shortfall(peer cluster.PeerFleet) string {
	inService := 0
	healthy := make(map[uint64]bool) // by source
	for _, b := range peer.Backends {
		if b.Health != healthDraining {
			inService++
		}
		if b.Health == healthHealthy {
			healthy[b.Source] = true
		}
	}
	switch {
	case len(f.backends) == 0 && inService > 0:
		return fmt.Sprintf("it has no backend, while %s has %d", peer.Node, inService)
	case !f.hasHealthy() && len(healthy) > 0:
		return fmt.Sprintf("none of its backends is healthy, while %s has healthy ones", peer.Node)
	}
	return f.lostModel(peer, healthy)
}

// lostModel names a peer's model that this node lacks because one of its sources is wrong, or
// returns "". A source that was taken out on purpose leaves no broken one behind, so it passes.
// healthy has the keys of the peer's sources with a healthy backend.
func (f localFleet) lostModel(peer cluster.PeerFleet, healthy map[uint64]bool) string {
	lost := slices.IndexFunc(peer.Sources, func(s state.SourceSummary) bool {
		shared := slices.ContainsFunc(f.sources, func(own state.SourceStatus) bool { return discovery.SourceKey(own.Source) == s.Key })
		worksOnlyThere := healthy[s.Key] || s.State == state.SourceOK && !shared // it may be scaled to zero
		return worksOnlyThere && len(s.Models) > 0 && !slices.ContainsFunc(s.Models, f.serves)
	})
	if lost < 0 {
		return ""
	}
	for _, own := range f.sources {
		key := discovery.SourceKey(own.Source)
		emptyAtPeer := !healthy[key] && slices.ContainsFunc(peer.Sources, func(s state.SourceSummary) bool { return s.Key == key })
		if own.Backends == 0 && own.State != state.SourceOK && !emptyAtPeer {
			return fmt.Sprintf("%s gives no backend (%s), and it lacks the model %q that %s has", own.Source, own.State, peer.Sources[lost].Models[0], peer.Node)
		}
	}
	return ""
}
