package kvsync

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster"
	"kvca/cluster/agent"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/collect"
	"kvca/state/enginehash"
	"kvca/state/kvindex"
	"kvca/state/ratelog"
)

// Config describes the KV index that a node shares.
type Config struct {
	// Index is the node's KV index. Without one the service ignores what peers offer.
	Index *kvindex.Index
	// EngineHash returns the hash function and the block size of a backend whose events carry no
	// tokens, and nil for other backends. All nodes must agree on it. Default: nil for all.
	EngineHash func(backend string) (*enginehash.Chain, int)
	// Agents returns the current credentials of agents. Default: no agent is accepted.
	Agents func() agent.Credentials
	// Fleet supplies the model name for a source whose agent does not give one. It is optional.
	Fleet cluster.Fleet
}

// Service shares a node's KV index with its peers. See the package documentation.
type Service struct {
	cfg      Config
	host     *cluster.Host
	peer     func(*cluster.Peer) *peer
	metrics  streamMetrics
	logLimit ratelog.Limiter
	epochs   atomic.Uint64
	changed  changedFeeds

	mu          sync.Mutex
	feeds       map[wire.SourceID]*Feed // the sources that this node publishes
	sources     map[wire.SourceID]*sourceState
	agents      map[*link.Peer]*agentLink
	agentOffers uint64 // numbers the offers of agents
}

// peer is the service's state for one peer.
type peer struct {
	*cluster.Peer
	senders   peerSenders
	receivers peerReceivers
}

// New returns the service. It is usable once a cluster has registered it.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, feeds: make(map[wire.SourceID]*Feed), sources: make(map[wire.SourceID]*sourceState),
		agents: make(map[*link.Peer]*agentLink), logLimit: ratelog.Limiter{Every: time.Minute},
	}
}

// Register implements cluster.Service.
func (x *Service) Register(host *cluster.Host) cluster.Hooks {
	x.host, x.metrics = host, newStreamMetrics(collect.With(host.Registerer))
	kinds := []byte{wire.KVOffer, wire.KVWant, wire.KVPart, wire.KVAck}
	if x.cfg.Index == nil {
		return cluster.Hooks{Kinds: kinds, Handle: func(*cluster.Peer, byte, []byte) {}}
	}
	if host.Registerer != nil {
		host.Registerer.MustRegister(newSourceMetrics(x))
	}
	x.peer = cluster.PeerState(host, func(node *cluster.Peer) *peer {
		p := &peer{Peer: node}
		p.receivers.box = node.NewMailbox(inboxBytes, func(body []byte) { x.handlePart(p, body) })
		return p
	})
	hooks := cluster.Hooks{
		Kinds: kinds, Handle: x.handleFrame,
		LinkUp: x.linkUp, LinkDown: x.linkDown, Tick: x.tick, Flush: x.flush,
		BackendOpened: x.backendOpened, BackendClosed: x.backendClosed,
	}
	if x.cfg.Agents != nil {
		hooks.Agents = agentHandler{x}
		hooks.AgentToken = func(name string) ([]byte, bool) { return x.cfg.Agents().Token(name) }
	}
	return hooks
}

// flush collects the changes of all feeds, and returns the function that sends them to a peer.
func (x *Service) flush() func(*cluster.Peer) {
	changes, budget := x.takeChanges(), copyBudget
	return func(p *cluster.Peer) {
		if x.flushPeer(x.peer(p), changes, &budget); budget <= 0 {
			x.host.ScheduleFlush()
		}
	}
}
