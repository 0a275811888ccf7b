package discovery

import (
	"cmp"
	"net/url"
	"slices"

	"kvca/proxy/backend"
	"kvca/state"
)

// Peers are the other nodes of a cluster. The methods must not block or call the Reconciler.
type Peers interface {
	// PeerSources returns what each linked peer has from the source with this key, sorted by node.
	PeerSources(key uint64) []PeerSource
	// PublishSources tells the peers this node's sources, and each backend's source key by ID.
	PublishSources(sources []state.SourceSummary, keys map[string]uint64)
	// EndRemoval ends an operator's removal of a backend on all nodes, if there is one.
	EndRemoval(id string)
	// RemovalEnded reports whether some node has ended the backend's latest removal.
	RemovalEnded(id string) bool
}

// PeerSource is one source as a peer has it.
type PeerSource struct {
	state.SourceSummary
	Node string
	// Backends have no keys and no names of files.
	Backends []backend.Config
}

// templateSource is a source whose backends share their settings: any but a file.
type templateSource interface {
	template() backendTemplate
}

func (s backendTemplate) template() backendTemplate { return s }

// adopt gives a peer's backends this node's settings, such as the engines' key. The result equals
// what the source itself lists, so its first response replaces no backend.
func (s backendTemplate) adopt(theirs []backend.Config) []backend.Config {
	var list []backend.Config
	for _, b := range theirs[:min(len(theirs), maxFound)] {
		address, err := url.Parse(b.URL)
		if err != nil {
			continue
		}
		c := s.config
		c.ID = b.ID
		c.URL = s.scheme + "://" + address.Host
		c.Zone = b.Zone
		c.Group = cmp.Or(b.Group, c.Group)
		c.Lockstep = cmp.Or(b.Lockstep, c.Lockstep)
		c.Role = b.Role
		c.Instance = b.Instance
		c.Draining = b.Draining
		c.PodNotReady = b.PodNotReady
		list = append(list, c)
	}
	return list
}

// borrowBackends takes a peer's list for each source that has been unreachable since the start. A
// source that denies access or does not exist is a configuration error, which a borrowed list would
// hide. r.mu is held.
func (r *Reconciler) borrowBackends() {
	for i, source := range r.sources {
		a := &r.planner.answers[i]
		templated, ok := source.(templateSource)
		if !ok || a.answered {
			continue
		}
		status := r.statusOf(i)
		// Readiness has stopped waiting for the source's first response.
		silent := status.State == state.SourceStarting && r.Ready()
		if status.State != state.SourceUnreachable && !silent {
			continue
		}
		lender := chooseLender(r.Peers.PeerSources(SourceKey(status.Source)), a.lender == "")
		if lender == nil {
			continue
		}
		if a.lender != lender.Node {
			r.log.Warn("discovery source is unreachable: using a peer's list until it responds", "source", status.Source, "peer", lender.Node, "backends", len(lender.Backends))
		}
		a.list = templated.template().adopt(lender.Backends)
		a.lender = lender.Node
	}
}

// chooseLender returns the peer whose list to use, or nil. A list that is itself borrowed serves
// only as the first one, so that two nodes don't keep copying each other.
func chooseLender(peers []PeerSource, first bool) *PeerSource {
	i := slices.IndexFunc(peers, func(p PeerSource) bool { return p.Answered && len(p.Backends) > 0 })
	if i < 0 {
		i = slices.IndexFunc(peers, func(p PeerSource) bool { return p.Answered || first && len(p.Backends) > 0 })
	}
	if i < 0 {
		return nil
	}
	return &peers[i]
}

// endRemovals lets discovery add a backend again that an operator has removed. Such a backend stays
// in planner.managed, marked as removed, so that a source which still lists it does not bring it
// back. The removal ends when a source lists the backend again or as another engine
// (planner.arrived), or when a peer has seen that. r.mu is held.
func (r *Reconciler) endRemovals(pool map[string]backend.Status) {
	for id := range r.planner.arrived {
		if _, present := pool[id]; !present {
			r.Peers.EndRemoval(id)
			delete(r.planner.managed, id)
		}
	}
	clear(r.planner.arrived)
	for id, b := range r.planner.managed {
		if b.removed && r.Peers.RemovalEnded(id) {
			delete(r.planner.managed, id)
		}
	}
}

// publishSources tells the peers what each source has. r.mu is held.
func (r *Reconciler) publishSources() {
	sources := make([]state.SourceSummary, len(r.sources))
	for i, s := range r.sources {
		sources[i] = state.SourceSummary{
			Key: SourceKey(s.String()), State: r.statusOf(i).State, Answered: r.planner.answers[i].answered, Models: r.models[i].names,
		}
	}
	keys := make(map[string]uint64, len(r.planner.managed))
	for id, b := range r.planner.managed {
		if !b.removed {
			keys[id] = sources[b.source].Key
		}
	}
	r.Peers.PublishSources(sources, keys)
}

// noPeers are the Peers of a standalone node.
type noPeers struct{}

func (noPeers) PeerSources(uint64) []PeerSource                         { return nil }
func (noPeers) PublishSources([]state.SourceSummary, map[string]uint64) {}
func (noPeers) EndRemoval(string)                                       {}
func (noPeers) RemovalEnded(string) bool                                { return false }
