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
	// routineLimit bounds the locations of a routine repair.
	routineLimit = 1 << 14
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
	wanted       bool // a full repair is requested
	followUps    int  // remaining follow-ups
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
}

// begin starts over with a new link.
func (u *repairState) begin() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.round, u.wanted, u.followUps = 0, true, maxFollowUps
}

// complete reports whether a repair has finished and no other is pending.
func (u *repairState) complete() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.done > 0 && u.round == 0 && !u.wanted
}

// start begins round number if a repair is due, and returns its limit on locations (0 for none).
func (u *repairState) start(now time.Duration, number uint64, routine, full bool) (limit int, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.round != 0 && now-u.lastProgress < repairTimeout {
		return 0, false
	}
	switch {
	case full && !u.wanted:
		return 0, false
	case u.wanted, u.due != 0 && now >= u.due:
	case routine:
		limit = routineLimit
	default:
		return 0, false
	}
	u.wanted, u.due, u.added, u.bytes = false, 0, 0, 0
	u.round, u.lastProgress = number, now
	return limit, true
}

// startRepairs begins the comparisons that are due.
func (bs *blockSync) startRepairs(now time.Duration) {
	routine := -1
	peers := bs.linkedPeers()
	if now >= bs.repairDue {
		bs.repairDue = now + repairEvery/2 + time.Duration(bs.cfg.Rand()%uint64(repairEvery))
		if len(peers) > 0 {
			routine = int(bs.cfg.Rand() % uint64(len(peers)))
			// This also repairs lost updates of loads.
			bs.loads.resendLoads(peers[routine])
		}
	}
	full, digested := bs.isFull(), false
	for i, p := range peers {
		bs.rounds++
		limit, ok := p.repair.start(now, bs.rounds, i == routine, full)
		if !ok {
			continue
		}
		if !digested {
			bs.cfg.Map.Digest(bs.digest, now, bs.digestScope)
			digested = true
		}
		p.Send(link.Bulk, wire.Digest, wire.AppendDigest(nil, bs.rounds, limit, bs.digest))
		bs.metrics.comparisons.Inc()
	}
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
	if !more && u.added > 0 && u.followUps > 0 {
		u.followUps--
		u.due = bs.cfg.Now() + followUpAfter
	}
	bs.metrics.divergence.WithLabelValues(p.name).Set(float64(u.found))
	bs.cfg.Logger.Debug("compared", "peer", p.name, "buckets", buckets, "locations", locations, "missing", u.added)
	state.Wake(bs.readiness.progress)
}
