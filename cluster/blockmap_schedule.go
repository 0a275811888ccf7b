package cluster

import (
	"cmp"
	"slices"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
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
	backends []*backendState
	partial  bool // backends are only those that were never fetched
	limit    int  // on locations, 0 for none
}

// repairTurn is what startRepairs knows when it comes to a peer.
type repairTurn struct {
	now     time.Duration
	routine bool // the peer was drawn for the routine repair
	full    bool // see fullShare
	busy    bool // an unlimited repair is making progress
}

// startRepairs begins the comparisons that are due.
func (bs *blockSync) startRepairs(now time.Duration) {
	peers := bs.linkedPeers()
	routine := bs.drawRoutinePeer(peers, now)
	turn := repairTurn{now: now, full: bs.isFull()}
	turn.busy = slices.ContainsFunc(peers, func(p *Peer) bool { return p.repair.isTransferring(now) })
	slices.SortStableFunc(peers, func(a, b *Peer) int { return cmp.Compare(a.sourceCost(), b.sourceCost()) })
	digestIsWhole := false
	for _, p := range peers {
		turn.routine = p == routine
		plan, ok := bs.beginRepair(p, turn)
		if !ok {
			continue
		}
		if plan.partial || !digestIsWhole {
			bs.digestBackends(bs.digest, plan.backends)
		}
		digestIsWhole = !plan.partial
		turn.busy = turn.busy || plan.limit == 0
		bs.sendDigest(p, plan)
	}
}

// drawRoutinePeer returns a random peer about every repairEvery, and nil otherwise.
func (bs *blockSync) drawRoutinePeer(peers []*Peer, now time.Duration) *Peer {
	if now < bs.repairDue {
		return nil
	}
	bs.repairDue = now + repairEvery/2 + time.Duration(bs.cfg.Rand()%uint64(repairEvery))
	if len(peers) == 0 {
		return nil
	}
	p := peers[bs.cfg.Rand()%uint64(len(peers))]
	bs.loads.resendLoads(p) // this also repairs lost updates of loads
	return p
}

// sourceCost orders the peers that a map can be fetched from: ready ones first, and near ones.
func (p *Peer) sourceCost() time.Duration {
	cost, _ := p.MinWait()
	if !p.ready.Load() {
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
	switch {
	case u.wanted:
		plan.backends = bs.backends.all()
		if u.forNewLink && (u.peerJoins || turn.now < time.Duration(bs.joinsUntil.Load())) {
			plan.limit = routineLimit
		}
		u.newBackends = u.newBackends && plan.limit > 0
	case u.newBackends:
		u.newBackends = false
		plan = bs.planNewBackends(p, turn.full)
		if len(plan.backends) == 0 {
			state.Wake(bs.readiness.progress)
			return plan, false
		}
	case !turn.full && (turn.routine || u.due != 0 && turn.now >= u.due):
		plan = repairPlan{backends: bs.backends.all(), limit: routineLimit}
		u.due = 0
	default:
		return plan, false
	}
	bs.rounds++
	u.start(bs.rounds, plan, turn.now)
	return plan, true
}

// planNewBackends asks for the backends whose locations this node has never fetched. Peers may have
// used them for long.
func (bs *blockSync) planNewBackends(p *Peer, full bool) repairPlan {
	fleet := p.fleet.Load()
	missing := slices.DeleteFunc(bs.backends.all(), func(e *backendState) bool { return e.fetched.Load() || !fleet.has(e.key) })
	switch {
	case p.supports(link.PartialFleets):
		return repairPlan{backends: missing, partial: true}
	case len(missing) == 0 || full: // the peer would send most of its map
		return repairPlan{}
	}
	return repairPlan{backends: bs.backends.all()}
}

// markFetched records the end of an unlimited repair from p.
func (bs *blockSync) markFetched(p *Peer, plan repairPlan) {
	fleet := p.fleet.Load()
	for _, e := range plan.backends {
		if fleet.has(e.key) {
			e.fetched.Store(true)
		}
	}
	if p.ready.Load() {
		bs.joinsUntil.CompareAndSwap(0, int64(bs.cfg.Now()+joinPeriod))
	}
}

func (bs *blockSync) sendDigest(p *Peer, plan repairPlan) {
	keys := make([]uint64, len(plan.backends))
	for i, e := range plan.backends {
		keys[i] = e.key
	}
	p.Send(link.Bulk, wire.Digest, wire.AppendDigestScope(wire.AppendDigest(nil, bs.rounds, plan.limit, bs.digest), keys))
	bs.metrics.comparisons.Inc()
}

// digestBackends computes the digest of some backends, which are in the order of their slots.
func (bs *blockSync) digestBackends(d *blockmap.Digest, list []*backendState) {
	bs.cfg.Map.Digest(d, bs.cfg.Now(), func(s state.Slot) (uint64, time.Duration, bool) {
		_, listed := slices.BinarySearchFunc(list, s, func(e *backendState, s state.Slot) int { return cmp.Compare(e.slot, s) })
		if !listed {
			return 0, 0, false
		}
		return bs.digestScope(s)
	})
}
