package cluster

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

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
	// pageBytes is the size of a page, which bounds how long a reservation waits for it.
	pageBytes = 12 << 10
	// window bounds the unacknowledged bytes of pages.
	window = 512 << 10
	// pageStep is how many locations are looked at in one hold of the map's lock.
	pageStep = 512
	// idleStep is what pages round idle times up to, so that the remaining time does not grow on
	// its way. A longer step blurs the order in which a full map evicts, with each node that copies
	// it.
	idleStep = 20 * time.Millisecond
	// retryEvery is the interval at which a blocked page is retried.
	retryEvery = 5 * time.Millisecond
	// fullShare is the fill level of the block map from which it counts as full. Full maps always
	// differ in their oldest locations, which are spread over most buckets.
	fullShare = 0.9
	// A full map takes only one in fullRepairEvery routine repairs, since its digest costs the
	// most: about 30 ms at each end for the default size.
	fullRepairEvery = 6
)

// repairState is the state of this node's repairs from one peer.
type repairState struct {
	// usesUnknown is whether the peer has sent runs of a backend that this node lacks, since this
	// node last asked it for new backends.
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

// abandonRound ends the round in flight, if there is one. What it was for is needed again. The
// caller holds mu.
func (u *repairState) abandonRound() {
	if u.round != 0 {
		u.round = 0
		u.needs.add(u.plan.covers)
	}
}

// isRoutine reports whether a round leaves out what lies beyond the horizons. So does one that is
// over.
func (u *repairState) isRoutine(round uint64) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.round != round || u.plan.isRoutine()
}

// isFull reports whether locations take more than fullShare of their room, which is seven eighths
// of the map's memory.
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
		// Paging misses the locations that are used meanwhile, and their deltas have only the new
		// blocks.
		if locations > 0 {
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

const (
	// A node records every checkpointEvery when it last received a frame from each peer, and dates
	// a loss by the checkpoint before the last one. The interval is counted in ticks, so after a
	// pause of this process that checkpoint is still from before the pause.
	checkpointEvery = 500 * time.Millisecond
	// checkpointMargin allows for the time that updates and digests are under way.
	checkpointMargin = 500 * time.Millisecond
	// maxDeparted bounds the departed peers whose repair history is kept. At the bound, the peer
	// that has been silent longest is forgotten, and its whole map is compared if it returns.
	maxDeparted = 256
	// beginningOfTime is before every use of a location, also before the node's epoch.
	beginningOfTime time.Duration = math.MinInt64 / 2
)

// repairNeeds are the reasons for which a node may lack locations that one peer has.
type repairNeeds struct {
	firstLink   bool // the two processes have never compared their maps
	whole       bool // a limited repair has found that much is missing
	newBackends bool // there may be backends whose locations this node has never fetched
	// missed says that updates were lost from missedSince on.
	missed      bool
	missedSince time.Duration
}

// missedSince returns the need for the locations that were used at t or later.
func missedSince(t time.Duration) repairNeeds { return repairNeeds{missed: true, missedSince: t} }

// add makes n the union of both.
func (n *repairNeeds) add(other repairNeeds) {
	n.firstLink = n.firstLink || other.firstLink
	n.whole = n.whole || other.whole
	n.newBackends = n.newBackends || other.newBackends
	if other.missed && (!n.missed || other.missedSince < n.missedSince) {
		n.missed, n.missedSince = true, other.missedSince
	}
}

// remove clears what a repair is about to cover.
func (n *repairNeeds) remove(covered repairNeeds) {
	n.firstLink = n.firstLink && !covered.firstLink
	n.whole = n.whole && !covered.whole
	n.newBackends = n.newBackends && !covered.newBackends
	if covered.missed {
		n.missed, n.missedSince = false, 0
	}
}

// repairHistory is what a node keeps about one peer's process from one link to the next, so that
// the next repair is only about the time between them.
type repairHistory struct {
	boot   uint64
	linked bool // there has been a link; false for the zero history
	needs  repairNeeds
	// lastSeen has the last two checkpoints, the older one first.
	lastSeen [2]time.Duration
}

// markMissed records that updates have just been found missing.
func (h *repairHistory) markMissed() { h.needs.add(missedSince(h.lastSeen[0] - checkpointMargin)) }

// beginLink records a new link to the process with that boot number.
func (h *repairHistory) beginLink(boot uint64, now time.Duration) {
	if h.linked && h.boot == boot {
		h.markMissed()
	} else {
		h.needs = repairNeeds{firstLink: true}
	}
	h.boot, h.linked = boot, true
	h.lastSeen = [2]time.Duration{now, now}
}

// checkpoint records when a linked peer last sent a frame.
func (u *repairState) checkpoint(lastSeen time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.lastSeen = [2]time.Duration{u.lastSeen[1], lastSeen}
}

// departedPeers has the repair histories of removed peers, by name. A node that is paused for some
// seconds counts as dead, and then returns with its map. peerManager.mu guards it.
type departedPeers map[string]repairHistory

// keep stores the history of a peer that is being removed.
func (d departedPeers) keep(p *Peer) {
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.linked {
		return
	}
	if len(d) >= maxDeparted {
		delete(d, slices.MinFunc(slices.Sorted(maps.Keys(d)), func(a, b string) int { return cmp.Compare(d[a].lastSeen[1], d[b].lastSeen[1]) }))
	}
	u.abandonRound()
	d[p.name] = u.repairHistory
}

// restore gives a peer that has returned its history back.
func (d departedPeers) restore(p *Peer) {
	if h, ok := d[p.name]; ok {
		delete(d, p.name)
		p.repair.mu.Lock()
		defer p.repair.mu.Unlock()
		p.repair.repairHistory = h
	}
}

// Peers have nearly the same map, so unlimited repairs run one at a time: the first leaves little
// for the others to send.
const (
	// stalledAfter is the time without a page after which the next peer gets its turn.
	stalledAfter = time.Second
	// joinPeriod is for how long after its snapshot a node takes new links for part of its own
	// start.
	joinPeriod = 5 * time.Second
)

// repairPlan is what one repair asks for.
type repairPlan struct {
	covers     repairNeeds // none for a routine repair
	backends   []*backendState
	partial    bool          // backends are only those that were never fetched
	limit      int           // on locations, 0 for none
	since      time.Duration // only locations used from then on; beginningOfTime for all
	fromSource bool          // the peer had the cluster's map when the repair began
}

// isRoutine reports whether nothing is known to be missing.
func (p *repairPlan) isRoutine() bool { return p.covers == repairNeeds{} }

// isSnapshot reports whether the peer sends all that differs of the backends.
func (p *repairPlan) isSnapshot() bool { return p.limit == 0 && p.since == beginningOfTime }

// repairTurn is what startRepairs knows when it comes to a peer.
type repairTurn struct {
	now          time.Duration
	routine      bool // the peer was drawn for the routine repair
	full         bool // see fullShare
	busy         bool // an unlimited repair is making progress
	awaitsSource bool // see readiness.awaitsSource
}

// startRepairs begins the comparisons that are due.
func (bs *blockSync) startRepairs(now time.Duration) {
	peers := bs.linkedPeers()
	turn := repairTurn{now: now, full: bs.isFull(), awaitsSource: bs.readiness.awaitsSource()}
	routine := bs.drawRoutinePeer(peers, turn)
	turn.busy = slices.ContainsFunc(peers, func(p *Peer) bool { return p.repair.isTransferring(now) })
	slices.SortStableFunc(peers, func(a, b *Peer) int { return cmp.Compare(a.sourceCost(), b.sourceCost()) })
	var digestIsWhole, digestHasHorizons bool
	for _, p := range peers {
		turn.routine = p == routine
		plan, ok := bs.beginRepair(p, turn)
		if !ok {
			continue
		}
		horizons := plan.isRoutine()
		if plan.partial || !digestIsWhole || horizons != digestHasHorizons {
			bs.digestBackends(bs.digest, plan.backends, horizons)
		}
		digestIsWhole, digestHasHorizons = !plan.partial, horizons
		turn.busy = turn.busy || plan.limit == 0
		bs.sendDigest(p, plan, horizons)
	}
	bs.finishNewBackends()
}

// drawRoutinePeer returns a random peer about every repairEvery, more rarely if the map is full,
// and nil otherwise.
func (bs *blockSync) drawRoutinePeer(peers []*Peer, turn repairTurn) *Peer {
	if turn.now < bs.repairDue {
		return nil
	}
	bs.repairDue = turn.now + repairEvery/2 + time.Duration(bs.cfg.Rand()%uint64(repairEvery))
	if len(peers) == 0 {
		return nil
	}
	p := peers[bs.cfg.Rand()%uint64(len(peers))]
	bs.loads.resendLoads(p) // this also repairs lost updates of loads
	bs.draws++
	if turn.full && bs.draws%fullRepairEvery != 0 {
		return nil
	}
	return p
}

// sourceCost orders the peers that locations can be fetched from: those that have the cluster's map
// first, and near ones. A peer that used a backend before this node had it comes before those that
// may have just got that backend too.
func (p *Peer) sourceCost() time.Duration {
	cost, _ := p.MinWait()
	if !p.repair.progress().source {
		cost += time.Hour
	}
	if !p.repair.usesUnknown.Load() {
		cost += time.Minute
	}
	return cost
}

// beginRepair starts round bs.rounds with a peer, if one is due.
func (bs *blockSync) beginRepair(p *Peer, turn repairTurn) (plan repairPlan, ok bool) {
	u := &p.repair
	u.mu.Lock()
	defer u.mu.Unlock()
	if turn.busy || u.round != 0 && turn.now-u.lastProgress < repairTimeout {
		return plan, false
	}
	u.abandonRound()
	awaitsRoster := !u.described && turn.now-u.linkedAt < repairTimeout // a full lane or mailbox can lose it
	if awaitsRoster || turn.awaitsSource && !u.source {
		return plan, false
	}
	if plan, ok = bs.planRepair(p, turn); ok {
		bs.rounds++
		u.start(bs.rounds, plan, turn.now)
	}
	return plan, ok
}

// planRepair returns the repair for the most pressing need, if there is one. The caller holds the
// lock of p.repair.
func (bs *blockSync) planRepair(p *Peer, turn repairTurn) (plan repairPlan, ok bool) {
	u := &p.repair
	plan = repairPlan{since: beginningOfTime, fromSource: u.source}
	if u.needs.whole || u.needs.firstLink && !bs.expectsSameMap(u) {
		plan.covers, plan.backends = u.needs, bs.backends.all()
		return plan, true
	}
	if u.needs.newBackends {
		u.usesUnknown.Store(false)
		plan.backends, plan.partial = bs.newBackends(p), true
		if len(plan.backends) > 0 {
			plan.covers.newBackends = true
			return plan, true
		}
		u.needs.newBackends = false
		state.Wake(bs.readiness.progress)
	}
	switch {
	case u.needs.missed:
		plan.covers, plan.since = missedSince(u.needs.missedSince), u.needs.missedSince
	case u.needs.firstLink:
		plan.covers.firstLink, plan.limit = true, routineLimit
	case turn.routine || u.due != 0 && turn.now >= u.due:
		plan.limit = routineLimit
		u.due = 0
	default:
		return plan, false
	}
	plan.backends, plan.partial = bs.backends.all(), false
	return plan, true
}

// expectsSameMap reports whether a peer on its first link has little that this node lacks, because
// one of the two has just joined the other's cluster. The caller holds u.mu.
func (bs *blockSync) expectsSameMap(u *repairState) bool {
	if until := time.Duration(bs.joinsUntil.Load()); u.linkedAt < until {
		return true
	}
	return u.peerJoins && bs.readiness.synced.Load()
}

// newBackends returns the backends to ask p for, so as to get those whose locations this node has
// never fetched. Peers may have used them for long.
func (bs *blockSync) newBackends(p *Peer) []*backendState {
	fleet := p.fleet.Load()
	return slices.DeleteFunc(bs.backends.all(), func(e *backendState) bool { return e.fetched.Load() || !fleet.has(e.key) })
}

// markFetched records the end of a snapshot from a peer that has the cluster's map.
func (bs *blockSync) markFetched(p *Peer, plan repairPlan) {
	fleet := p.fleet.Load()
	for _, e := range plan.backends {
		if fleet.has(e.key) {
			e.fetched.Store(true)
		}
	}
	if !plan.partial || !bs.readiness.synced.Load() {
		bs.joinsUntil.CompareAndSwap(0, int64(bs.cfg.Now()+joinPeriod))
	}
}

// finishNewBackends marks the backends as fetched once all peers have been asked for them.
// Otherwise the first node to have one would fetch it back from those that have copied it.
func (bs *blockSync) finishNewBackends() {
	open := slices.DeleteFunc(bs.backends.all(), func(e *backendState) bool { return e.fetched.Load() || !e.requested.Load() })
	toAsk := func(p *Peer) bool { return p.repair.progress().outstanding.newBackends }
	if len(open) == 0 || !bs.readiness.synced.Load() || slices.ContainsFunc(bs.linkedPeers(), toAsk) {
		return
	}
	for _, e := range open {
		e.fetched.Store(true)
	}
}

func (bs *blockSync) sendDigest(p *Peer, plan repairPlan, horizons bool) {
	keys := make([]uint64, len(plan.backends))
	for i, e := range plan.backends {
		keys[i] = e.key
	}
	frame := wire.AppendDigestScope(wire.AppendDigest(nil, bs.rounds, plan.limit, bs.digest), keys)
	if !horizons {
		frame = wire.AppendDigestMaxIdle(frame, bs.cfg.Now()-plan.since)
	}
	p.Send(link.Bulk, wire.Digest, frame)
	bs.metrics.comparisons.Inc()
}

// digestBackends computes the digest of some backends, which are in the order of their numbers.
// With horizons it leaves out the locations that are about to be evicted.
func (bs *blockSync) digestBackends(d *blockmap.Digest, list []*backendState, horizons bool) {
	bs.cfg.Map.Digest(d, bs.cfg.Now(), func(s state.BackendNumber) (key uint64, horizon time.Duration, ok bool) {
		i, listed := slices.BinarySearchFunc(list, s, func(e *backendState, s state.BackendNumber) int { return cmp.Compare(e.number, s) })
		if !listed {
			return 0, 0, false
		}
		e := list[i]
		horizon = math.MaxInt64
		if horizons {
			horizon = e.horizon()
		}
		return ring.Mix(e.key + e.generation.Load()), horizon, true
	})
}
