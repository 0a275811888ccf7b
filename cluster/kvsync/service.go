package kvsync

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster"
	"kvca/cluster/agent"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/internal/collect"
	"kvca/internal/ratelog"
	"kvca/state/enginehash"
	"kvca/state/kvindex"
	"kvca/state/ring"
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
	// ModelsOf returns a backend's configured models, for a source whose agent does not name one.
	// It is optional.
	ModelsOf func(id string) []string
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

// flush collects the changes of all feeds, and returns the function that sends them to a peer. The
// full copies for all peers share one budget of bytes. Once that is used up, another flush is
// scheduled for the rest.
func (x *Service) flush() func(*cluster.Peer) {
	changes, budget := x.takeChanges(), copyBudget
	return func(p *cluster.Peer) {
		if x.flushPeer(x.peer(p), changes, &budget); budget <= 0 {
			x.host.ScheduleFlush()
		}
	}
}

// sourceState lists the publishers of one source, and the one that this node uses. The node
// subscribes to one offer at most, unless its own feed is usable, and drops the parts of the
// others.
type sourceState struct {
	id wire.SourceID
	// own is this node's feed.
	own    *Feed
	offers []*offer
	chosen *offer
}

// offer is a source as one peer or agent publishes it.
type offer struct {
	state  *sourceState
	peer   *peer      // nil: an agent's
	agent  *agentLink // nil: a peer's
	serial uint64     // orders the offers of agents; the highest wins
	// receiver applies the publisher's stream to the index, from begin to end, while this offer is
	// the chosen one.
	receiver

	// The fields below are guarded by Service.mu.
	live           bool
	model, problem string
	unsubscribeDue bool // an unsubscribe is still to be sent
}

func (o *offer) publisher() string {
	if o.agent != nil {
		return o.agent.name
	}
	return o.peer.Name()
}

// send sends a frame to the publisher.
func (o *offer) send(lane link.Lane, kind byte, body []byte) bool {
	if o.agent != nil {
		return o.agent.link.Send(lane, kind, body)
	}
	return o.peer.Send(lane, kind, body)
}

// ownGrace is how long a local feed may be down before this node subscribes to a peer.
const ownGrace = 2 * time.Second

// Errors of Feed.
var (
	errNoIndex    = errors.New("this node has no precise index")
	errFeedExists = errors.New("this node already reads its events")
	errNoBackend  = errors.New("this node does not know the backend")
)

// Feed opens a source that this node reads, and offers it to the peers. The backend must be open.
// The feed ends with Close or with its backend, and ignores writes from then on; open a new one
// when the backend returns.
func (x *Service) Feed(backend string, rank int, model string) (*Feed, error) {
	fault := func(err error) (*Feed, error) {
		return nil, fmt.Errorf("cluster: feed of backend %s rank %d: %w", backend, rank, err)
	}
	if x.cfg.Index == nil {
		return fault(errNoIndex)
	}
	if rank < 0 || rank > wire.MaxRank {
		return fault(fmt.Errorf("want a rank of 0 to %d", wire.MaxRank))
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	id := wire.SourceID{Key: ring.Key(backend), Rank: rank}
	if pl := x.sources[id]; pl != nil && pl.own != nil {
		return fault(errFeedExists)
	}
	pl := x.sourceFor(id)
	if pl.chosen != nil && pl.chosen.agent != nil {
		x.unsubscribe(pl) // a local feed replaces an agent's
	}
	f, err := x.openFeed(pl, backend, model, "")
	if err != nil {
		x.choosePublisher(pl)
		x.forgetIfUnused(pl)
		return fault(err)
	}
	pl.own = f
	x.choosePublisher(pl)
	return f, nil
}

// openFeed opens a source and offers it to all peers. The caller holds Service.mu.
func (x *Service) openFeed(pl *sourceState, backend, model, agent string) (*Feed, error) {
	origin, ok := x.origin(pl.id, model)
	if !ok {
		return nil, errNoBackend
	}
	source, err := x.cfg.Index.Open(origin)
	if err != nil {
		return nil, err
	}
	f := &Feed{x: x, state: pl, backend: backend, model: model, agent: agent, Source: source, liveSince: x.host.Now()}
	source.Watch(f.onChange)
	x.feeds[pl.id] = f
	for _, p := range x.host.Peers() {
		if p.Linked() {
			x.peer(p).senders.add(f)
		}
	}
	x.host.ScheduleFlush()
	return f, nil
}

// closeFeed closes a source and withdraws its offers. The caller holds Service.mu.
func (x *Service) closeFeed(f *Feed) {
	f.mu.Lock()
	f.ended, f.batch = true, nil
	f.mu.Unlock()
	f.Source.Close()
	if x.feeds[f.state.id] != f {
		return
	}
	delete(x.feeds, f.state.id)
	for _, p := range x.host.Peers() {
		x.peer(p).senders.remove(f)
	}
	x.host.ScheduleFlush()
}

// takeChanges returns and clears the changes of all feeds.
func (x *Service) takeChanges() (all []feedChanges) {
	n := &x.changed
	n.mu.Lock()
	list := n.list
	n.list = nil
	n.mu.Unlock()
	for _, f := range list {
		all = append(all, f.takeChanges())
	}
	return all
}

// origin describes a source to the index. It returns false if the backend is not open.
func (x *Service) origin(id wire.SourceID, model string) (kvindex.Origin, bool) {
	backend, number, ok := x.host.Backend(id.Key)
	if !ok {
		return kvindex.Origin{}, false
	}
	o := kvindex.Origin{Backend: number, Rank: id.Rank, Model: model}
	if x.cfg.EngineHash != nil {
		o.Named, o.BlockSize = x.cfg.EngineHash(backend)
	}
	return o, true
}

// sourceFor returns a source's state, creating it if needed. The caller holds mu.
func (x *Service) sourceFor(id wire.SourceID) *sourceState {
	pl := x.sources[id]
	if pl == nil {
		pl = &sourceState{id: id}
		x.sources[id] = pl
	}
	return pl
}

// forgetIfUnused forgets a source without publishers. The caller holds mu.
func (x *Service) forgetIfUnused(pl *sourceState) {
	if pl.own == nil && len(pl.offers) == 0 && pl.chosen == nil {
		delete(x.sources, pl.id)
	}
}

// withdraw removes an offer. The caller holds mu.
func (x *Service) withdraw(o *offer) {
	pl := o.state
	pl.offers = slices.DeleteFunc(pl.offers, func(other *offer) bool { return other == o })
	o.unsubscribeDue = false
	x.choosePublisher(pl)
	x.forgetIfUnused(pl)
}

// choosePublisher switches to the best publisher of a source, if that has changed. The caller holds
// mu.
func (x *Service) choosePublisher(pl *sourceState) {
	best := x.bestOffer(pl)
	if best == pl.chosen {
		if best != nil {
			best.updateVisibility(best.live)
		}
		return
	}
	if old := pl.chosen; old != nil {
		x.unsubscribe(pl)
		if old.agent != nil && best != nil && best.agent != nil {
			x.host.Logger.Warn("two forwarders report the same backend; using the newer one", "backend", x.backendName(pl.id),
				"rank", pl.id.Rank, "agent", best.publisher(), "instead_of", old.publisher())
		}
	}
	if best != nil {
		x.subscribe(pl, best)
	}
}

func (x *Service) backendName(id wire.SourceID) string {
	if backend, _, ok := x.host.Backend(id.Key); ok {
		return backend
	}
	return fmt.Sprintf("%016x", id.Key)
}

// bestOffer returns the offer to use, or nil. A usable local feed makes all offers needless, and
// any local feed the offers of agents. Live offers come first; then agents, newest first; then
// peers by name.
func (x *Service) bestOffer(pl *sourceState) *offer {
	if _, _, ok := x.host.Backend(pl.id.Key); !ok {
		return nil
	}
	// A local feed that just opened will be live soon. Keep an existing subscription until then,
	// but start no new one.
	own := pl.own != nil && pl.own.isUsable(x.host.Now(), pl.chosen == nil)
	var best *offer
	for _, o := range pl.offers {
		if own || o.agent != nil && pl.own != nil || o.peer != nil && !o.peer.Linked() {
			continue
		}
		if best == nil || better(o, best) {
			best = o
		}
	}
	return best
}

func better(a, b *offer) bool {
	switch {
	case a.live != b.live:
		return a.live
	case (a.agent != nil) != (b.agent != nil):
		return a.agent != nil
	case a.agent != nil:
		return a.serial > b.serial
	}
	return strings.Compare(a.peer.Name(), b.peer.Name()) < 0
}

// subscribe starts receiving a source from a publisher.
func (x *Service) subscribe(pl *sourceState, o *offer) {
	origin, ok := x.origin(pl.id, o.model)
	if !ok {
		return
	}
	if o.agent != nil {
		f, err := x.openFeed(pl, x.backendName(pl.id), o.model, o.agent.name)
		if err != nil {
			x.warn("open", "cannot open an event stream of the KV index", err)
			return
		}
		o.begin(f.Source, f)
	} else {
		source, err := x.cfg.Index.Open(origin)
		if err != nil {
			x.warn("open", "cannot open an event stream of the KV index", err)
			return
		}
		o.begin(source, nil)
	}
	pl.chosen = o
	o.unsubscribeDue = false
	o.requestCopy(x.host.Now())
}

// unsubscribe stops receiving a source from its chosen publisher.
func (x *Service) unsubscribe(pl *sourceState) {
	o := pl.chosen
	pl.chosen = nil
	if f := o.end(); f != nil {
		x.closeFeed(f)
	}
	o.unsubscribeDue = !o.send(link.Deltas, wire.KVWant, wire.AppendWant(nil, pl.id, false))
}

// backendOpened subscribes to the sources of a new backend.
func (x *Service) backendOpened(key uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for id, pl := range x.sources {
		if id.Key == key {
			x.choosePublisher(pl)
		}
	}
}

func (x *Service) backendClosed(key uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for id, pl := range x.sources {
		if id.Key != key {
			continue
		}
		if pl.own != nil {
			x.closeFeed(pl.own)
			pl.own = nil
		}
		x.choosePublisher(pl)
		x.forgetIfUnused(pl)
	}
}

// tick retries what failed or timed out, on every fourth tick.
func (x *Service) tick(n uint64, now time.Duration) {
	if n%4 != 0 {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, pl := range x.sources {
		if pl.own != nil || pl.chosen == nil && len(pl.offers) > 0 {
			x.choosePublisher(pl)
		}
		if pl.chosen != nil {
			pl.chosen.retry(now)
		}
		for _, o := range pl.offers {
			if o.unsubscribeDue && o != pl.chosen {
				o.unsubscribeDue = !o.send(link.Deltas, wire.KVWant, wire.AppendWant(nil, pl.id, false))
			}
		}
	}
	for _, p := range x.host.Peers() {
		if x.peer(p).senders.hasWork() {
			x.host.ScheduleFlush()
		}
	}
	x.checkAgents()
}

// warn logs at most once a minute for each topic.
func (x *Service) warn(topic, message string, err error) {
	if x.logLimit.Allow(topic, time.Time{}.Add(x.host.Now())) {
		x.host.Logger.Warn(message, "error", err)
	}
}

// Ways by which this node has a source.
const (
	ViaFeed  = "events" // a feed of its own
	ViaAgent = "agent"  // an agent streams to it
	ViaPeer  = "peer"   // another node tells it
)

// SourceStatus is one source of the KV index as this node has it.
type SourceStatus struct {
	Backend string
	Rank    int
	Model   string
	// Via is ViaFeed, ViaAgent or ViaPeer; Publisher names the agent or the node.
	Via, Publisher string
	// Live is whether lookups see it; Whole is false while a copy is in flight.
	Live, Whole bool
	// Problem is the publisher's explanation of why the source does not work.
	Problem string
	// Epoch numbers the publisher's streams; 0 for a local feed.
	Epoch uint64
	kvindex.SourceStats
}

// Sources lists the sources by backend and rank.
func (x *Service) Sources() (list []SourceStatus) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, pl := range x.sources {
		if pl.own != nil {
			list = append(list, pl.own.status())
		}
		if o := pl.chosen; o != nil {
			list = append(list, o.status(x.backendName(pl.id)))
		}
	}
	slices.SortFunc(list, func(a, b SourceStatus) int {
		return cmp.Or(strings.Compare(a.Backend, b.Backend), a.Rank-b.Rank, strings.Compare(a.Via, b.Via))
	})
	return list
}

func (f *Feed) status() SourceStatus {
	f.mu.Lock()
	defer f.mu.Unlock()
	return SourceStatus{
		Backend: f.backend, Rank: f.state.id.Rank, Model: f.model, Via: ViaFeed,
		Live: f.live, Whole: true, Problem: f.problem, SourceStats: f.Source.Stats(),
	}
}

// status describes a chosen offer. The caller holds Service.mu.
func (o *offer) status(backend string) SourceStatus {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	s := SourceStatus{
		Backend: backend, Rank: o.state.id.Rank, Model: o.model, Via: ViaPeer, Publisher: o.publisher(),
		Live: o.live && h.copied, Whole: h.copied && !h.lost, Problem: o.problem, Epoch: h.epoch, SourceStats: h.source.Stats(),
	}
	if o.agent != nil {
		s.Via = ViaAgent
	}
	return s
}

// streamMetrics counts the traffic of streams.
type streamMetrics struct {
	copies                 struct{ first, again, overflow prometheus.Counter }
	copyBytes, changeBytes prometheus.Counter
	gaps                   prometheus.Counter
	agents                 prometheus.Gauge
	dropped                *prometheus.CounterVec
}

func newStreamMetrics(f collect.Factory) (m streamMetrics) {
	copies := f.CounterVec("kvca_index_copies_total",
		"Full copies of KV event streams that peers needed, by cause: first (first request), again (the peer missed a part), overflow (a part could not be sent).", "cause")
	m.copies.first, m.copies.again, m.copies.overflow = copies.WithLabelValues("first"), copies.WithLabelValues("again"), copies.WithLabelValues("overflow")
	bytes := f.CounterVec("kvca_index_told_bytes_total",
		"Bytes of KV index blocks sent, summed over peers, by kind: copy, changes.", "kind")
	m.copyBytes, m.changeBytes = bytes.WithLabelValues("copy"), bytes.WithLabelValues("changes")
	m.gaps = f.Counter("kvca_index_gaps_total", "Gaps in the KV index streams of peers and forwarders: each needs another copy.")
	m.agents = f.Gauge("kvca_agents", "Forwarders of KV events that are linked with this node.")
	m.dropped = f.CounterBy("kvca_agent_dropped_total",
		"Frames of forwarders of KV events that were dropped, by reason.", "reason", agentDrops...)
	return m
}
