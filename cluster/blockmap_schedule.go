package cluster

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
	"kvca/state/ring"
)

// Peers have nearly the same map, so unlimited repairs run one at a time: the first leaves little
// for the others to send.
const (
	// stalledAfter is the time without a page after which the next peer gets its turn.
	stalledAfter = time.Second
	// joinPeriod is for how long after its snapshot a node takes new links for part of its own start.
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
		horizons := plan.isRoutine() || !p.supports(link.RecentRepairs)
		if plan.partial || !digestIsWhole || horizons != digestHasHorizons {
			bs.digestBackends(bs.digest, plan.backends, horizons)
		}
		digestIsWhole, digestHasHorizons = !plan.partial, horizons
		turn.busy = turn.busy || plan.limit == 0
		bs.sendDigest(p, plan, horizons)
	}
	bs.finishNewBackends()
}

// drawRoutinePeer returns a random peer about every repairEvery, more rarely if the map is full, and nil
// otherwise.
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
// first, and near ones. A peer that used a backend before this node had it comes before those that may
// have just got that backend too.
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
		if plan.backends, plan.partial = bs.newBackends(p, turn.full); len(plan.backends) > 0 {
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
// never fetched. Peers may have used them for long. partial is false if they are all backends.
func (bs *blockSync) newBackends(p *Peer, full bool) (list []*backendState, partial bool) {
	fleet := p.fleet.Load()
	missing := slices.DeleteFunc(bs.backends.all(), func(e *backendState) bool { return e.fetched.Load() || !fleet.has(e.key) })
	switch {
	case p.supports(link.PartialFleets):
		return missing, true
	case len(missing) == 0 || full: // the peer would send most of its map
		return nil, false
	}
	return bs.backends.all(), false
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

// finishNewBackends marks the backends as fetched once all peers have been asked for them. Otherwise
// the first node to have one would fetch it back from those that have copied it.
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

// digestBackends computes the digest of some backends, which are in the order of their slots. With
// horizons it leaves out the locations that are about to be evicted.
func (bs *blockSync) digestBackends(d *blockmap.Digest, list []*backendState, horizons bool) {
	bs.cfg.Map.Digest(d, bs.cfg.Now(), func(s state.Slot) (key uint64, horizon time.Duration, ok bool) {
		i, listed := slices.BinarySearchFunc(list, s, func(e *backendState, s state.Slot) int { return cmp.Compare(e.slot, s) })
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
