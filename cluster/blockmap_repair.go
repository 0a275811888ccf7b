package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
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
	// idleStep is what pages round idle times up to, so that the remaining time does not grow on its
	// way. A longer step blurs the order in which a full map evicts, with each node that copies it.
	idleStep = 20 * time.Millisecond
	// retryEvery is the interval at which a blocked page is retried.
	retryEvery = 5 * time.Millisecond
	// fullShare is the fill level of the block map from which it counts as full. Full maps always differ
	// in their oldest locations, which are spread over most buckets.
	fullShare = 0.9
	// A full map takes only one in fullRepairEvery routine repairs, since its digest costs the most: about
	// 30 ms at each end for the default size.
	fullRepairEvery = 6
)

// repairState is the state of this node's repairs from one peer.
type repairState struct {
	// usesUnknown is whether the peer has sent runs of a backend that this node lacks, since this node
	// last asked it for new backends.
	usesUnknown atomic.Bool

	mu sync.Mutex
	repairHistory

	// These are about the current link.
	linkedAt  time.Duration
	described bool // the peer's roster has come
	source    bool // by that roster, the peer has the cluster's map
	peerJoins bool // the peer was starting

	plan         repairPlan // of the latest round
	followUps    int        // remaining follow-ups
	due          time.Duration
	round        uint64 // 0 while none is in flight
	started      time.Duration
	lastProgress time.Duration
	bytes        uint64
	added        int
	// found is the number of locations that the last repair added.
	found int
}

// request asks for the updates that have just been lost, as soon as possible.
func (u *repairState) request() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.markMissed()
	u.followUps = maxFollowUps
}

// begin starts over with a new link to the process with that boot number.
func (u *repairState) begin(boot uint64, now time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.abandonRound()
	u.beginLink(boot, now)
	u.linkedAt = now
	u.followUps = maxFollowUps
	u.described, u.source, u.peerJoins = false, false, false
}

// describe records what the peer's roster says. A peer that is not ready is starting, so it knows
// nothing that others do not.
func (u *repairState) describe(ready, source bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.described, u.source = true, source
	u.peerJoins = u.peerJoins || !ready
}

// repairProgress is how far the repairs from one peer have come. Routine ones don't count.
type repairProgress struct {
	described, source bool
	outstanding       repairNeeds // waiting or in flight
}

func (u *repairState) progress() repairProgress {
	u.mu.Lock()
	defer u.mu.Unlock()
	outstanding := u.needs
	if u.round != 0 {
		outstanding.add(u.plan.covers)
	}
	return repairProgress{u.described, u.source, outstanding}
}

// requestNewBackends asks for the locations of backends that this node has never fetched.
func (u *repairState) requestNewBackends() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.needs.newBackends = true
}

// isTransferring reports whether an unlimited repair is making progress.
func (u *repairState) isTransferring(now time.Duration) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.round != 0 && u.plan.limit == 0 && now-u.lastProgress < stalledAfter
}

// start begins a round. The caller holds mu.
func (u *repairState) start(round uint64, plan repairPlan, now time.Duration) {
	u.needs.remove(plan.covers)
	u.added, u.bytes = 0, 0
	u.round = round
	u.plan = plan
	u.started, u.lastProgress = now, now
}

// abandonRound ends the round in flight, if there is one. What it was for is needed again. The caller
// holds mu.
func (u *repairState) abandonRound() {
	if u.round != 0 {
		u.round = 0
		u.needs.add(u.plan.covers)
	}
}

// isRoutine reports whether a round leaves out what lies beyond the horizons. So does one that is over.
func (u *repairState) isRoutine(round uint64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.round != round || u.plan.isRoutine()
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

func (bs *blockSync) applyPage(p *Peer, r *wire.Reader, run *wire.Run, size int) {
	if !bs.sharesWith(p) {
		return
	}
	round, now, added := r.Page(), bs.cfg.Now(), 0
	u := &p.repair
	routine := u.isRoutine(round)
	for r.Rest() > 0 {
		r.Run(run)
		if r.Bad() {
			break
		}
		if e := bs.backends.withKey(run.Key); routine && e != nil && run.Idle > e.horizon() {
			continue
		}
		added += bs.applyRun(p, run, false, now)
	}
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
	switch {
	case u.plan.isSnapshot():
		if u.plan.fromSource {
			bs.markFetched(p, u.plan)
		}
		// Paging misses the locations that are used meanwhile, and their deltas have only the new blocks.
		if locations > 0 && p.supports(link.RecentRepairs) {
			u.needs.add(missedSince(u.started - checkpointMargin))
		}
	case more && u.added*escalateShare >= locations:
		u.needs.whole = true
	}
	if !more && u.added > 0 && u.followUps > 0 {
		u.followUps--
		u.due = bs.cfg.Now() + followUpAfter
	}
	bs.metrics.divergence.WithLabelValues(p.name).Set(float64(u.found))
	bs.cfg.Logger.Debug("compared", "peer", p.name, "buckets", buckets, "locations", locations, "missing", u.added)
	state.Wake(bs.readiness.progress)
}
