package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"kvca/cluster/member"
	"kvca/state"
)

// This file connects the cluster with the fleet, which is this node's pool of backends, and publishes changes of the fleet. An operator's
// change travels as a fact: a small versioned entry that every node gets. Its Value is 0 for a removal and 1 for an addition, whose Text
// describes the backend. Value 1 without Text only cancels the change before it. A roster is the list of backends that a node sends to its
// peers. A learned backend was taken over from a peer's roster.

// Fleet is the pool of backends as the cluster sees it. All but Backends is
// called from one goroutine of the cluster.
type Fleet interface {
	// Backends are all that this node routes to, learned ones included. It may
	// be called from any goroutine.
	Backends() []Backend
	// Add takes a backend that a peer was given (learned), or that an operator gave
	// to all nodes. With the Health "draining" it begins drained.
	Add(b Backend) error
	// Drop removes a backend of any origin, because an operator removed it.
	Drop(id string) error
	// Remove ends a learned backend that no peer names any more.
	Remove(id string) error
	// Drain follows what an operator did at a peer, and the peers that a backend was learned from.
	Drain(id string, on bool) error
	// Probe is a hint: a peer sees another health than this node.
	Probe(id string)
	// SetRole changes a learned backend's role to the one that its peer has.
	SetRole(id string, role BackendRole) error
	// SetRoleWaits names the members that keep the roles prefill and decode from taking effect.
	// It is called when they change.
	SetRoleWaits(w RoleWaits)
}

// Backend describes a backend to other nodes.
type Backend struct {
	ID          string   `json:"id"`
	URL         string   `json:"url"`
	Models      []string `json:"models,omitempty"`
	Weight      float64  `json:"weight,omitempty"`
	CacheTokens int      `json:"cache_tokens,omitempty"`
	Slots       int      `json:"slots,omitempty"`
	Zone        string   `json:"zone,omitempty"`
	Lockstep    string   `json:"lockstep,omitempty"`
	Group       string   `json:"group,omitempty"`
	BackendRole
	// ServerName and InsecureSkipVerify say how the engine's certificate is checked.
	ServerName         string `json:"server_name,omitempty"`
	InsecureSkipVerify bool   `json:"insecure_skip_verify,omitempty"`
	// Events is the address of the engine's KV cache events. It is set only for backends added
	// through the admin API.
	Events string `json:"events,omitempty"`
	// Health is the sender's view.
	Health string `json:"health,omitempty"`
	// Command is what the sender's control requests do to the engine: CommandRunning, CommandPaused or "".
	Command string `json:"command,omitempty"`
	// Learned means that the sender got the backend from a peer.
	Learned bool `json:"learned,omitempty"`
	// Source is the key of the sender's discovery source that lists the backend, or 0.
	Source uint64 `json:"source,omitempty"`
	// Instance tells engines under one ID apart, such as by a pod's UID. It may be empty.
	Instance string `json:"instance,omitempty"`
	// GuardedModels are the models that the sender gets from the backend by a key or a certificate, which peers don't learn.
	// IsGuarded is true for such a backend even before it has listed its models.
	GuardedModels []string `json:"guarded_models,omitempty"`
	IsGuarded     bool     `json:"guarded,omitempty"`
	// IsAdded says that the sender has the backend from an operator's command, and not from its files. The cluster sets it.
	IsAdded bool `json:"added,omitempty"`
	// OverrulesFiles is set in the command to add a backend that files list already. The cluster sets it.
	OverrulesFiles bool `json:"overrules,omitempty"`
	// KeptFrom is set for a learned backend that the sender keeps although its source is gone. The cluster sets it, not the fleet.
	KeptFrom ListOrigin `json:"kept_from,omitzero"`
}

// FleetChanged says that backends have come, gone or changed their health here.
func (c *Cluster) FleetChanged() { state.Wake(c.fleetChanged) }

// ApplyPeers returns when the fleet follows all that has come from peers so far: backends, drains, additions and removals. It also
// returns when ctx ends. The cluster must be running.
func (c *Cluster) ApplyPeers(ctx context.Context) { c.fleet.applyNow(ctx) }

// Added publishes a backend that an operator added, so that every node adds it. It fails without
// effect if the description is too long for a fact.
func (c *Cluster) Added(b Backend) error {
	b.Health, b.Learned = "", false
	b.OverrulesFiles = c.fleet.isInAnyFiles(b.ID)
	text, err := json.Marshal(b)
	if err != nil {
		return fmt.Errorf("publish backend %s: %w", b.ID, err)
	}
	if len(text) > member.MaxFactText {
		return fmt.Errorf("publish backend %s: its URL and models take %d bytes, at most %d fit: add it on each node", b.ID, len(text), member.MaxFactText)
	}
	c.facts.publishFleetChange(b.ID, string(text), true)
	return nil
}

// Removed publishes that an operator removed a backend, so that every node removes it.
func (c *Cluster) Removed(id string) {
	text := ""
	if added, isAddition := addedBy(c.facts.changes()[id]); isAddition && !added.OverrulesFiles {
		text = neverListed
	}
	c.facts.publishFleetChange(id, text, false)
}

// Drained publishes that an operator drained or undrained a backend.
func (c *Cluster) Drained(id string, on bool) { c.facts.publishDrain(id, on) }

// EndRemoval publishes that a backend which an operator removed has come back, so that later nodes
// keep it. It also ends the backend's drain. It does nothing for a backend that is not removed.
func (c *Cluster) EndRemoval(id string) {
	if c.facts.removed(id) {
		c.cfg.Logger.Info("a backend that an operator removed has come back", "backend", id)
		c.facts.publishFleetChange(id, "", true)
	}
}

// EndAddition publishes that the nodes' own settings have taken over a backend that an operator added, so that later nodes
// no longer add it. Running nodes keep it while any node lists it. It does nothing for another backend.
func (c *Cluster) EndAddition(id string) {
	if fact := c.facts.changes()[id]; fact.Value != 0 && fact.Text != "" {
		c.facts.endChange(fact)
	}
}

// RemovalEnded reports whether the last change to a backend was EndRemoval or EndAddition, on any node.
func (c *Cluster) RemovalEnded(id string) bool {
	c.facts.mu.Lock()
	defer c.facts.mu.Unlock()
	return cancelsChange(c.facts.fleet[id])
}

// Bounds on the discovery sources in a roster. Further sources and models are left out.
const (
	maxRosterSources    = 1024
	maxRosterModelBytes = 64 << 10
)

// localSources holds what this node's discovery has published.
type localSources struct {
	mu        sync.Mutex
	summaries []state.SourceSummary
	keys      map[string]uint64 // each discovered backend's source, by ID
}

// PublishSources tells the peers this node's discovery sources, and each backend's source key by ID.
// The caller must not change the arguments afterwards.
func (c *Cluster) PublishSources(sources []state.SourceSummary, keys map[string]uint64) {
	sources = boundSources(sources)
	s := &c.fleet.sources
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.EqualFunc(sources, s.summaries, sameSource) && maps.Equal(keys, s.keys) {
		return
	}
	s.summaries = sources
	s.keys = keys
	c.FleetChanged()
}

// readBackends returns the fleet's backends with each one's Source set, and the sources. It reads the sources first, so that a source
// which has answered comes with its backends.
func (s *localSources) readBackends(fleet Fleet) ([]Backend, []state.SourceSummary) {
	s.mu.Lock()
	summaries, keys := s.summaries, s.keys
	s.mu.Unlock()
	list := slices.Clone(fleet.Backends())
	for i := range list {
		list[i].Source = keys[list[i].ID]
	}
	return list, summaries
}

func sameSource(a, b state.SourceSummary) bool {
	return a.Key == b.Key && a.State == b.State && a.Answered == b.Answered && slices.Equal(a.Models, b.Models)
}

// boundSources returns as much of sources as a roster carries. Each gets an equal share of the bytes.
func boundSources(sources []state.SourceSummary) []state.SourceSummary {
	sources = slices.Clone(sources[:min(len(sources), maxRosterSources)])
	for i, s := range sources {
		room := maxRosterModelBytes / len(sources)
		for n, name := range s.Models {
			room -= len(name) + len(`"",`)
			if room < 0 {
				sources[i].Models = s.Models[:n]
				break
			}
		}
	}
	return sources
}

// PeerFleet is what one peer routes to. Its lists are shared and must not be changed.
type PeerFleet struct {
	Node     string
	Backends []Backend
	// Sources is empty for a peer without discovery.
	Sources []state.SourceSummary
}

// PeerFleets returns the fleets of the live peers, sorted by node. complete is false while this node
// is still looking for its first peers, or some peer has not sent its fleet.
func (c *Cluster) PeerFleets() (fleets []PeerFleet, complete bool) {
	joined := isClosed(c.members.Joined())
	live := c.readiness.activePeers()
	for _, m := range live {
		p := c.peers.get(m.Name)
		if p == nil {
			continue
		}
		p.mu.Lock()
		if p.hasRoster {
			fleets = append(fleets, PeerFleet{Node: m.Name, Backends: p.roster, Sources: p.sources})
		}
		p.mu.Unlock()
	}
	slices.SortFunc(fleets, func(a, b PeerFleet) int { return strings.Compare(a.Node, b.Node) })
	return fleets, joined && len(fleets) == len(live)
}

// SetLacksBackends tells the peers whether this node is not ready for lack of backends.
func (c *Cluster) SetLacksBackends(lacks bool) {
	if c.readiness.lacksBackends.Swap(lacks) != lacks {
		c.FleetChanged()
	}
}
