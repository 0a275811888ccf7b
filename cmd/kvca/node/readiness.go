package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvca/cluster/fleetsync"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/backend/health"
	"kvca/state"
)

// whyNotReady says what the node lacks from its cluster's rules or backends, or returns "".
//
// A node is not ready while it can't serve what its peers serve, so that a wrong setting stops a
// rollout at its first node.
func (n *Node) whyNotReady() string {
	if n.learner == nil {
		return ""
	}
	if why := n.learner.lacksRules(); why != "" {
		return why
	}
	if why := n.lacksBackends(); why != "" {
		return why
	}
	if why := n.whyRefused(); why != "" && n.settings.LearnsBackends() && len(n.pool.All()) == 0 && !n.provedAble.Load() {
		return "it has no backend: " + why
	}
	return ""
}

// whyRefused names a node of --join that rejects this one, and the remedy, or returns "".
func (n *Node) whyRefused() string {
	by, isRefused := n.peers.JoinRefusal()
	if !isRefused {
		return ""
	}
	return fmt.Sprintf("the node at %s rejects it (%s): %s", by.Address, by.Reason, by.Remedy)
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

// reportReadiness tells the log and the peers while the node is not ready, until ctx ends.
func (n *Node) reportReadiness(ctx context.Context) {
	logged, before := "", ""
	for timing.Sleep(ctx, readinessPoll) {
		why := n.whyNotReady()
		n.peers.SetLacksBackends(why != "")
		switch {
		case why == "" && logged != "":
			n.log.Info("ready: the node now has what it was waiting for")
			logged = ""
		case why == before && why != logged && why != awaitsPeerFleets: // it has lasted
			n.log.Warn("not ready: check this node's backends, discovery sources and settings with kvca status", "because", why)
			logged = why
		}
		before = why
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
func (f localFleet) shortfall(peer fleetsync.PeerFleet) string {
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
	if why := f.guardedModel(peer); why != "" {
		return why + ": " + guardedAdvice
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
// returns "". A source that was removed on purpose leaves no broken one behind, so it passes.
// healthy has the keys of the peer's sources with a healthy backend.
func (f localFleet) lostModel(peer fleetsync.PeerFleet, healthy map[uint64]bool) string {
	lost := slices.IndexFunc(peer.Sources, func(s state.SourceSummary) bool {
		shared := slices.ContainsFunc(f.sources, func(own state.SourceStatus) bool { return discovery.SourceKey(own.Source) == s.Key })
		// A source without a healthy backend may be scaled to zero. It counts only if this node
		// lacks it, since a node that has it would find no backend there either.
		worksAtPeer := healthy[s.Key] || s.State == state.SourceOK && !shared
		return worksAtPeer && len(s.Models) > 0 && !slices.ContainsFunc(s.Models, f.serves)
	})
	if lost < 0 {
		return ""
	}
	for _, own := range f.sources {
		key := discovery.SourceKey(own.Source)
		emptyAtPeer := !healthy[key] && slices.ContainsFunc(peer.Sources, func(s state.SourceSummary) bool { return s.Key == key })
		if own.Backends == 0 && own.State != state.SourceOK && !emptyAtPeer {
			return fmt.Sprintf("%s finds no backend (%s), and it lacks the model %q that %s has", own.Source, own.State, peer.Sources[lost].Models[0], peer.Node)
		}
	}
	return ""
}

// guardedModel names a model that a peer gets from an engine by a key or a certificate which this
// node lacks, or returns "".
func (f localFleet) guardedModel(peer fleetsync.PeerFleet) string {
	for _, own := range f.backends {
		if !own.Learned || !isShutOut(&own) {
			continue
		}
		i := slices.IndexFunc(peer.Backends, func(b fleetsync.Backend) bool { return b.ID == own.ID })
		if i < 0 || !peer.Backends[i].IsGuarded {
			continue
		}
		if model := f.firstMissing(peer.Backends[i].GuardedModels); model != "" {
			return fmt.Sprintf("it lacks %s, because %s requires a key or a certificate that only %s has (%s)", model, own.ID, peer.Node, own.LastError)
		}
	}
	return ""
}

// isShutOut reports whether an engine rejects this node's key, or can't be reached from this node.
func isShutOut(b *backend.Status) bool {
	return b.Reason == health.ReasonKeyRefused || b.Health == healthUnhealthy
}

// firstMissing describes the first of an engine's models that no backend serves to this node, or
// returns "". An empty list belongs to an engine that has yet to list its models.
func (f localFleet) firstMissing(models []string) string {
	if len(models) == 0 {
		return "the models of an engine"
	}
	for _, model := range models {
		if !slices.ContainsFunc(f.backends, func(b backend.Status) bool { return !isShutOut(&b) && slices.Contains(b.Models, model) }) {
			return fmt.Sprintf("the model %q", model)
		}
	}
	return ""
}

// guardedAdvice follows the text of guardedModel.
const guardedAdvice = "list that backend on this node with its files, and set --learn-backends and --learn-settings"

// listenWhileReady keeps the ports for clients open while the node is ready, until ctx ends or the
// node drains. A drain closes them itself, after --drain-delay.
func (n *Node) listenWhileReady(ctx context.Context) {
	admin := n.adminConfig()
	admin.Awaits = n.discovering // and not the ports themselves
	admin.Draining = nil
	isOpen := false
	for !n.draining.Load() {
		if isReady := admin.Ready(); isReady != isOpen {
			if err := n.listeners.switchPorts(isReady); err != nil {
				n.failed <- err
				return
			}
			n.log.Info("--listen-when-ready has opened or closed the client ports", "open", isReady)
			isOpen = isReady
		}
		if !timing.Sleep(ctx, readinessPoll) {
			return
		}
	}
}
