package cluster

import (
	"context"
	"slices"
	"time"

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
	// FollowsFacts makes Handle run on the peer's worker instead, after the facts and deltas that
	// came before the frame.
	FollowsFacts bool
	// DescribesPeers says that the service calls Host.Describe. Without such a service, each peer
	// counts as ready and has all backends.
	DescribesPeers bool
	// Run is the service's own goroutine, which may wait. Cluster.Run waits for it.
	Run func(ctx context.Context)
	// Changed follows any change of the members, the links, this node's backends or its readiness.
	Changed func()
	// Fact gets each new fact of another node, on the membership's goroutine.
	Fact func(member.Fact)
	// HoldsSync reports whether a node with peers still lacks something for its initial sync. See
	// Host.NoteSyncProgress.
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
	// BeforeSnapshot runs before a peer is sent all locations of some backends. What it sends on
	// the bulk lane arrives before them.
	BeforeSnapshot func(to *Peer)
	// Tick runs every TickInterval; n counts from 1.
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
