package cluster

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ring"
)

// Repair (anti-entropy) compares two block maps. A node sends a digest of its map, and the peer
// answers with its locations in the buckets that differ.
const (
	// repairEvery is the interval of routine repairs with a random peer, with a jitter of half.
	repairEvery = 10 * time.Second
	// A requested repair that found something is repeated after followUpAfter, at most maxFollowUps
	// times. Under load two maps always differ slightly.
	followUpAfter = time.Second
	maxFollowUps  = 3
	// repairTimeout ends a repair that makes no progress.
	repairTimeout = 5 * time.Second
	// routineLimit bounds the locations of a routine repair, a follow-up, and a repair with a node
	// that joins. If one in escalateShare of them was missing, an unlimited repair follows.
	escalateShare = 4
	routineLimit  = 1 << 14
	// pageBytes is the size of a page, which bounds how long a reservation waits behind it.
	pageBytes = 12 << 10
	// window bounds the unacknowledged bytes of pages.
	window = 512 << 10
	// pageStep is how many locations are looked at in one hold of the map's lock.
	pageStep = 512
	// retryEvery is the interval at which a blocked page is retried.
	retryEvery = 5 * time.Millisecond
	// fullShare is the fill level of the block map above which only requested repairs run. Full maps
	// always differ in their oldest locations, which are spread over most buckets.
	fullShare = 0.9
)

// repairState is the state of this node's repairs from one peer.
type repairState struct {
	mu           sync.Mutex
	wanted       bool       // a full repair is requested
	forNewLink   bool       // and only because the link is new
	peerJoins    bool       // the peer was starting on this link
	newBackends  bool       // a backend was opened here
	plan         repairPlan // of the latest round
	followUps    int        // remaining follow-ups
	due          time.Duration
	round        uint64 // 0 while none is in flight
	lastProgress time.Duration
	bytes        uint64
	added        int
	// found is the number of locations that the last repair added; done counts finished repairs.
	found int
	done  int
}

// request asks for a comparison as soon as possible.
func (u *repairState) request() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.wanted, u.followUps = true, maxFollowUps
	u.forNewLink = false
}

// begin starts over with a new link.
func (u *repairState) begin() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.round, u.wanted, u.followUps = 0, true, maxFollowUps
	u.forNewLink = true
	u.peerJoins = false
}

// complete reports whether a repair has finished and no other is pending.
func (u *repairState) complete() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.done > 0 && u.round == 0 && !u.wanted && !u.newBackends
}

// requestNewBackends asks for the locations of backends that this node has never fetched.
func (u *repairState) requestNewBackends() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.newBackends = true
}

// markPeerJoining records that the peer is starting, so it knows nothing that others do not.
func (u *repairState) markPeerJoining() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.peerJoins = true
}

// isTransferring reports whether an unlimited repair is making progress.
func (u *repairState) isTransferring(now time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.round != 0 && u.plan.limit == 0 && now-u.lastProgress < stalledAfter
}

// start begins a round. The caller holds mu.
func (u *repairState) start(round uint64, plan repairPlan, now time.Duration) {
	u.wanted, u.forNewLink = false, false
	u.added, u.bytes = 0, 0
	u.round = round
	u.plan = plan
	u.lastProgress = now
}

// isFull reports whether locations take more than fullShare of their seven eighths of the map.
func (bs *blockSync) isFull() bool {
	stats := bs.cfg.Map.Stats()
	return float64(stats.Bytes) > fullShare*float64(stats.MaxBytes)*7/8
}

// linkedPeers are the peers that locations are shared with now.
func (bs *blockSync) linkedPeers() []*Peer {
	return slices.DeleteFunc(slices.Clone(bs.peers.all()), func(p *Peer) bool { return !bs.sharesWith(p) })
}

// digestScope returns the key and the horizon under which a slot's locations enter a digest.
func (bs *blockSync) digestScope(s state.Slot) (key uint64, horizon time.Duration, ok bool) {
	e := bs.backends.atSlot(s)
	if e == nil {
		return 0, 0, false
	}
	return ring.Mix(e.key + e.generation.Load()), e.horizon(), true
}

func (bs *blockSync) applyPage(p *Peer, r *wire.Reader, run *wire.Run, size int) {
	if !bs.sharesWith(p) {
		return
	}
	round, now, added := r.Page(), bs.cfg.Now(), 0
	for r.Rest() > 0 {
		r.Run(run)
		if !r.Bad() {
			added += bs.applyRun(run, false, now)
		}
	}
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.round != round {
		return
	}
	u.added += added
	u.lastProgress = now
	u.bytes += uint64(size)
	bs.metrics.repaired.Add(float64(added))
	p.Send(link.Bulk, wire.PageAck, wire.AppendPageAck(nil, round, u.bytes))
}

func (bs *blockSync) handlePageEnd(p *Peer, r *wire.Reader) {
	round, buckets, locations, more := r.PageEnd()
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if r.Bad() || u.round != round {
		return
	}
	u.round = 0
	u.found = u.added
	u.done++
	if u.plan.limit == 0 {
		bs.markFetched(p, u.plan)
	} else if more && u.added*escalateShare >= locations {
		u.wanted = true
	}
	if !more && u.added > 0 && u.followUps > 0 {
		u.followUps--
		u.due = bs.cfg.Now() + followUpAfter
	}
	bs.metrics.divergence.WithLabelValues(p.name).Set(float64(u.found))
	bs.cfg.Logger.Debug("compared", "peer", p.name, "buckets", buckets, "locations", locations, "missing", u.added)
	state.Wake(bs.readiness.progress)
}
