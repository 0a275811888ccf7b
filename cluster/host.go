package cluster

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/member"
	"kvca/state"
)

// Host is what the core offers to a service. It is safe for concurrent use.
type Host struct {
	// These are the node's, as in Config, with defaults applied.
	Node        string
	Boot        uint64
	Now         func() time.Duration
	Logger      *slog.Logger
	Registerer  prometheus.Registerer
	OwnerBudget time.Duration

	c *Cluster
}

// View returns the current members, which determine the owner of every key.
func (h *Host) View() *View { return h.c.owners.view.Load() }

// Peer returns the peer of that name, or nil.
func (h *Host) Peer(name string) *Peer { return h.c.peers.get(name) }

// Peers lists all peers by name, linked or not. The list must not be changed.
func (h *Host) Peers() []*Peer { return h.c.peers.all() }

// Backend returns the id and the local number of the backend with that key, if it is open.
func (h *Host) Backend(key uint64) (id string, number state.BackendNumber, ok bool) {
	if e := h.c.backends.withKey(key); e != nil {
		return e.id, e.number, true
	}
	return "", 0, false
}

// BackendRef returns the reference to the backend with a key, or the zero value.
func (h *Host) BackendRef(key uint64) BackendRef { return BackendRef{h.c.backends.withKey(key)} }

// LiveMembers lists the other live members that have a Peer. The list must not be changed.
func (h *Host) LiveMembers() []member.Member { return *h.c.live.Load() }

// ActiveMembers lists the other live members that don't wait for a place in the cluster, or none
// while this node does.
func (h *Host) ActiveMembers() []member.Member { return h.c.activePeers() }

// HasJoined reports whether the first round of attempts to join is over.
func (h *Host) HasJoined() bool { return isClosed(h.c.members.Joined()) }

// IsStarting reports whether Config.FleetKnown is still open.
func (h *Host) IsStarting() bool { return h.c.cfg.FleetKnown != nil && !isClosed(h.c.cfg.FleetKnown) }

// Readiness reports whether this node is ready, and whether it has the cluster's block map.
func (h *Host) Readiness() (isReady, isSynced bool) {
	return h.c.readiness.ready.Load(), h.c.readiness.synced.Load()
}

// NoteSyncProgress has Hooks.HoldsSync asked again.
func (h *Host) NoteSyncProgress() { state.Wake(h.c.readiness.progress) }

// NoteKeysRequired makes Cluster.KeysRequired true.
func (h *Host) NoteKeysRequired() { h.c.keysRequired.Store(true) }

// PublishFact sends a fact to all nodes.
func (h *Host) PublishFact(fact member.Fact) { h.c.facts.publish(fact) }

// Facts returns all facts, also those that Hooks.Fact has yet to get.
func (h *Host) Facts() []member.Fact { return h.c.members.Facts() }

// Describe replaces a peer's description, and keeps d.Keys. A new node is not synced before its
// peers are described.
func (h *Host) Describe(p *Peer, d Description) { h.c.manager.describe(p, d) }

// BackendKey returns the key of the backend with a number, if it is open.
func (h *Host) BackendKey(number state.BackendNumber) (key uint64, ok bool) {
	return h.c.backends.keyAt(number)
}

// Generation returns the generation of the backend with a number, as this node's block map has it.
func (h *Host) Generation(number state.BackendNumber) uint64 { return h.c.cfg.Map.Generation(number) }

// HasSecureLinks reports whether no unknown host can be a peer or read the links: they use a secret
// or certificates, or never leave this host.
func (h *Host) HasSecureLinks() bool { return h.c.cfg.TLS != nil || h.c.cfg.OnLoopback }

// SharesLocations reports whether a peer is linked and names prompts as this node does.
func (h *Host) SharesLocations(p *Peer) bool { return h.c.sharesWith(p) }

// BroadcastSessions adds a Sessions frame to the next flush, or from Hooks.Flush to the current
// one. It keeps body.
func (h *Host) BroadcastSessions(body []byte) { h.c.blocks.outbox.addSessions(body) }

// ScheduleFlush asks for a flush, which follows within Config.FlushEvery.
func (h *Host) ScheduleFlush() { state.Wake(h.c.flushDue) }

// FlushEarly ends the delay of a scheduled flush, because enough has accumulated.
func (h *Host) FlushEarly() { state.Wake(h.c.blocks.outbox.full) }

// Wait waits for signal until ctx ends or limit has passed on the node's clock.
func (h *Host) Wait(ctx context.Context, signal <-chan struct{}, limit time.Duration) WaitResult {
	return h.c.waiter.wait(ctx, signal, limit)
}

// BackendRef stands for one backend from Cluster.Open to Cluster.Close. One that is opened again
// has another.
type BackendRef struct{ state *backendState }

// PeerState gives a service its own state for each peer, and returns the function that looks it
// up (nil for a nil peer). The state lives as long as the peer. Call it from Register; create runs
// under the lock of the peer table and must not look up peers.
func PeerState[T any](h *Host, create func(*Peer) *T) func(*Peer) *T {
	table := &h.c.peers
	i := len(table.newState)
	table.newState = append(table.newState, func(p *Peer) any { return create(p) })
	return func(p *Peer) *T {
		if p == nil {
			return nil
		}
		return p.serviceState[i].(*T)
	}
}
