package cluster

import (
	"sync"
	"time"

	"golang.org/x/time/rate"

	"kvca/cluster/member"
	"kvca/cluster/wire"
	"kvca/state"
)

// gossipFallback sends locations and loads in gossip packets to a live member whose link is down,
// and applies such packets. They are not acknowledged: loads are repeated, and the repair on the
// next link fetches lost locations.
type gossipFallback struct {
	*shared
	owners *ownership
	loads  *Loads
	blocks *blockSync
}

const (
	// A node sends at most fallbackPackets a second to all peers together (2.8 MB), and
	// fallbackBurst at once to one. Runs beyond that are dropped, so that membership's probes still
	// get through.
	fallbackPackets = 2000
	fallbackBurst   = 128
	// fallbackLoadsEvery is how often all loads are repeated. A load counts for one lease.
	fallbackLoadsEvery = 400 * time.Millisecond
	// fallbackAnnouncementTTL ends an announcement whose confirmation or retraction was lost.
	fallbackAnnouncementTTL = 30 * time.Second
	// linkWarnAfter is longer than membership takes to notice a dead node.
	linkWarnAfter = 10 * time.Second
	linkWarnEvery = 10 * time.Minute

	maxPacketHashes = (member.UpdateBytes - member.UpdateRunBytes) / member.UpdateHashBytes
)

// fallbackState is the traffic with one peer while its link is down.
type fallbackState struct {
	// These belong to the flush.
	limiter  *rate.Limiter
	sequence uint64
	// These belong to the tick. warnDue is 0 while the link is up.
	loadsDue, warnDue time.Duration

	mu    sync.Mutex
	loads map[uint64]gossipedLoad // by the key of a backend of this node
}

// gossipedLoad says which update a peer's load on a backend came in.
type gossipedLoad struct {
	boot, sequence uint64
	expires        time.Duration
}

// maintain does the periodic work for a peer without a link.
func (g *gossipFallback) maintain(p *Peer, now time.Duration) {
	f := &p.fallback
	g.expireLoads(p, now)
	m := g.liveMember(p.name)
	if m == nil {
		return
	}
	if now >= f.loadsDue {
		f.loadsDue = now + fallbackLoadsEvery
		g.loads.resendLoads(p)
	}
	if f.warnDue == 0 {
		f.warnDue = now + linkWarnAfter
	}
	if now >= f.warnDue && g.cfg.Link != nil { // a SimNode has no listener
		f.warnDue = now + linkWarnEvery
		g.cfg.Logger.Warn("a live peer has no link, so requests are routed without its load; check --link, --advertise and the firewall on both nodes",
			"peer", p.name, "peer_link", m.Meta.Link, "own_link", g.cfg.Link.Addr().String(), "fallback", g.cfg.fallbackOf(m))
	}
}

// send sends the loads and runs of a flush to a peer without a link.
func (g *gossipFallback) send(p *Peer, b *batch) {
	m := g.liveMember(p.name)
	if m == nil || g.cfg.fallbackOf(m) != state.FallbackGossip {
		return
	}
	w := packetWriter{shared: g.shared, p: p, to: m}
	subtotals, unlisted := g.loads.changedSubtotals, g.loads.changedLeftovers
	if p.needsSubtotals.Swap(false) {
		subtotals = append(g.cfg.Ledger.Subtotals(nil), subtotals...)
		unlisted = append(g.loads.leftovers.subtotals(), unlisted...)
	}
	for _, f := range append(g.loads.figuresOf(subtotals), unlisted...) {
		w.makeRoom(member.UpdateLoadBytes)
		w.update.Loads = append(w.update.Loads, f)
	}
	if m.Meta.BlockSize == g.cfg.BlockSize {
		b.eachRun(withHashes, maxPacketHashes, func(r wire.Run) {
			w.makeRoom(member.UpdateRunBytes + member.UpdateHashBytes*len(r.Hashes))
			w.update.Runs = append(w.update.Runs, r)
		})
	}
	w.flush()
}

// packetWriter fills updates for one peer and sends them within its share of the rate.
type packetWriter struct {
	*shared
	p      *Peer
	to     *member.Member
	update member.Update
	bytes  int
}

func (w *packetWriter) makeRoom(bytes int) {
	if w.bytes+bytes > member.UpdateBytes {
		w.flush()
	}
	w.bytes += bytes
}

func (w *packetWriter) flush() {
	if w.bytes == 0 {
		return
	}
	w.metrics.fallback.WithLabelValues(w.send()).Inc()
	w.update = member.Update{}
	w.bytes = 0
}

// send returns the result as the metric names it.
func (w *packetWriter) send() string {
	cfg, f := &w.cfg, &w.p.fallback
	now := time.Unix(0, int64(cfg.Now()))
	f.limiter.SetLimitAt(now, fallbackPackets/rate.Limit(max(len(*w.live.Load()), 1)))
	if !f.limiter.AllowN(now, 1) {
		return "limited"
	}
	f.sequence++
	u := member.Update{From: cfg.Node, Boot: cfg.Boot, CBR: cfg.CBR, Sequence: f.sequence, Loads: w.update.Loads, Runs: w.update.Runs}
	if w.members.SendUpdate(w.to, &u) != nil {
		return "failed"
	}
	return "sent"
}

// apply applies an update, on the membership's goroutine.
func (g *gossipFallback) apply(u member.Update) {
	m, p := g.liveMember(u.From), g.peers.get(u.From)
	if m == nil || m.Meta.Boot != u.Boot || p == nil {
		return
	}
	f, now := &p.fallback, g.cfg.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.Linked() {
		return
	}
	g.metrics.fallback.WithLabelValues("received").Inc()
	for _, figure := range u.Loads {
		e, last := g.backends.withKey(figure.Key), f.loads[figure.Key]
		if e != nil && (u.Boot != last.boot || u.Sequence > last.sequence) {
			f.loads[e.key] = gossipedLoad{u.Boot, u.Sequence, now + lease}
			g.loads.setPeerLoad(p, e.number, peerSubtotal{load: figure.Load})
			g.owners.countReportedLoads(e, now)
		}
	}
	if u.CBR == g.cfg.CBR && m.Meta.BlockSize == g.cfg.BlockSize {
		for i := range u.Runs {
			g.blocks.applyStep(p, &u.Runs[i], now, fallbackAnnouncementTTL)
		}
	}
}

func (g *gossipFallback) expireLoads(p *Peer, now time.Duration) {
	f := &p.fallback
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, load := range f.loads {
		if now < load.expires {
			continue
		}
		delete(f.loads, key)
		if e := g.backends.withKey(key); e != nil {
			g.loads.setPeerLoad(p, e.number, peerSubtotal{})
		}
	}
}

// end forgets what came by gossip, once the peer's link is attached. The link brings complete
// loads, and confirms earlier announcements with their hashes.
func (g *gossipFallback) end(p *Peer) {
	p.fallback.mu.Lock()
	defer p.fallback.mu.Unlock()
	clear(p.fallback.loads)
	p.announced.removeAll(g.cfg.Map)
}
