package cluster

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/link"
	"kvca/cluster/member"
	"kvca/state"
)

// Service is a feature that keeps its own state in step between nodes, over the cluster's links.
// The core knows a service only through its hooks. See [Config.Services].
type Service interface {
	// Register is called once, while the node is built and before it has peers.
	Register(host *Host) Hooks
}

// Hooks are the events that a service follows. Any of them may be nil. None may wait for I/O.
type Hooks struct {
	// Kinds are the kinds of frames that go to Handle. Handle runs on the link's reader, in
	// order, and must not keep body.
	Kinds  []byte
	Handle func(from *Peer, kind byte, body []byte)
	// FollowsFacts makes Handle run on the peer's worker instead, behind the facts and deltas that came before the frame.
	FollowsFacts bool
	// DescribesPeers says that the service calls Host.Describe. Without such a service, each peer counts as ready and has all backends.
	DescribesPeers bool
	// Run is the service's own goroutine, which may wait. Cluster.Run waits for it.
	Run func(ctx context.Context)
	// Changed follows any change of the members, the links, this node's backends or its readiness.
	Changed func()
	// Fact gets each new fact of another node, on the membership's goroutine.
	Fact func(member.Fact)
	// HoldsSync reports whether a node with peers still lacks something for its initial sync. See Host.NoteSyncProgress.
	HoldsSync func() bool
	// BeforeReady runs after the initial sync, and may wait until ctx ends.
	BeforeReady func(ctx context.Context)
	// Status adds to the cluster's status, whose first member is this node.
	Status func(*state.ClusterStatus)
	// LinkUp and LinkDown follow a peer's link.
	LinkUp, LinkDown func(*Peer)
	// Expired releases what a peer holds here: its lease ran out, or it restarted. The core
	// may hold its own locks during the call.
	Expired func(*Peer)
	// Resync sends a peer everything that this node holds there: on a new link, after a change
	// of members (in both cases changed is true), and every two seconds.
	Resync func(to *Peer, changed bool, now time.Duration)
	// BeforeSnapshot runs before a peer is sent all locations of some backends. What it sends on the
	// bulk lane arrives before them.
	BeforeSnapshot func(to *Peer)
	// Tick runs every BeatEvery; n counts from 1.
	Tick func(n uint64, now time.Duration)
	// Flush runs before the core collects its load updates. If it returns a function, that is
	// called for each linked peer after those updates are queued, and its frames share their write.
	Flush func() func(to *Peer)
	// BackendOpened and BackendClosed get a backend's key. BackendClosed returns before the
	// backend's number is reused.
	BackendOpened, BackendClosed func(key uint64)
	// Agents receives the links of agents, which AgentToken authenticates. At most one service
	// sets them.
	Agents     link.Receiver
	AgentToken func(name string) ([]byte, bool)
}

// services are the hooks of all registered services.
type services []Hooks

// ofKind returns the service that has registered a kind of frame, or nil.
func (s services) ofKind(kind byte) *Hooks {
	for i := range s {
		if slices.Contains(s[i].Kinds, kind) {
			return &s[i]
		}
	}
	return nil
}

func (s services) changed() {
	for i := range s {
		if s[i].Changed != nil {
			s[i].Changed()
		}
	}
}

func (s services) holdSync() bool {
	return slices.ContainsFunc(s, func(h Hooks) bool { return h.HoldsSync != nil && h.HoldsSync() })
}

func (s services) describePeers() bool {
	return slices.ContainsFunc(s, func(h Hooks) bool { return h.DescribesPeers })
}

func (s services) expire(p *Peer) {
	for i := range s {
		notify(s[i].Expired, p)
	}
}

func (s services) beforeSnapshot(p *Peer) {
	for i := range s {
		notify(s[i].BeforeSnapshot, p)
	}
}

func (s services) resync(p *Peer, now time.Duration) {
	changed := p.resyncDue.Swap(false)
	for i := range s {
		if resync := s[i].Resync; resync != nil {
			resync(p, changed, now)
		}
	}
}

func (s services) flush() (senders []func(*Peer)) {
	for i := range s {
		if flush := s[i].Flush; flush != nil {
			senders = append(senders, flush())
		}
	}
	return senders
}

// notify calls a hook that may be nil.
func notify[T any](hook func(T), arg T) {
	if hook != nil {
		hook(arg)
	}
}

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

// BackendRef stands for one backend from Cluster.Open to Cluster.Close. One that is opened again has another.
type BackendRef struct{ state *backendState }

// BackendRef returns that of the backend with a key, or the zero value.
func (h *Host) BackendRef(key uint64) BackendRef { return BackendRef{h.c.backends.withKey(key)} }

// LiveMembers lists the other live members that have a Peer. The list must not be changed.
func (h *Host) LiveMembers() []member.Member { return *h.c.live.Load() }

// ActiveMembers lists the other live members that don't wait for a place in the cluster, or none while this node does.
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

// Description is what the core needs to know of a peer.
type Description struct {
	// Keys are those of its backends. Only a node that has a backend owns it.
	Keys []uint64
	// IsSyncing says that it is ready only because its time ran out, and still lacks the cluster's map.
	IsReady, IsSyncing bool
}

// Describe replaces a peer's description, and keeps d.Keys. A new node is not synced before its peers are described.
func (h *Host) Describe(p *Peer, d Description) { h.c.manager.describe(p, d) }

// BackendKey returns the key of the backend with a number, if it is open.
func (h *Host) BackendKey(number state.BackendNumber) (key uint64, ok bool) {
	return h.c.backends.keyAt(number)
}

// Generation returns the generation of the backend with a number, as this node's block map has it.
func (h *Host) Generation(number state.BackendNumber) uint64 { return h.c.cfg.Map.Generation(number) }

// HasSecureLinks reports whether the links are encrypted and authenticated, by a secret or by certificates.
func (h *Host) HasSecureLinks() bool { return h.c.cfg.TLS != nil }

// SharesLocations reports whether a peer is linked and names prompts as this node does.
func (h *Host) SharesLocations(p *Peer) bool { return h.c.sharesWith(p) }

// BroadcastSessions adds a Sessions frame to the next flush, or from Hooks.Flush to the current one.
// It keeps body.
func (h *Host) BroadcastSessions(body []byte) { h.c.blocks.outbox.addSessions(body) }

// ScheduleFlush asks for a flush, which follows within Config.FlushEvery.
func (h *Host) ScheduleFlush() { state.Wake(h.c.flushDue) }

// FlushEarly ends the delay of a scheduled flush, because enough has accumulated.
func (h *Host) FlushEarly() { state.Wake(h.c.blocks.outbox.full) }

// Wait waits for signal until ctx ends or limit has passed on the node's clock.
func (h *Host) Wait(ctx context.Context, signal <-chan struct{}, limit time.Duration) WaitResult {
	return h.c.waiter.wait(ctx, signal, limit)
}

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
