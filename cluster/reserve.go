package cluster

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/ledger"
	"kvca/state/ring"
)

// Loads books the router's requests with the owners of the backends.
//
// A node keeps all its own reservations in its ledger and is the authority on them. Owners have
// copies to decide by.
type Loads struct {
	*shared
	owners           *ownership
	claims           claimTable
	unasked          unaskedBookings // the scores of clear winners
	degradedSlots    unaskedBookings // the slots taken in place of their owners
	anyNewUntil      atomic.Int64    // the latest backendState.newUntil
	contenders       contenders
	turn             atomic.Uint64 // see goldenStep
	scratches        sync.Pool
	count            struct{ refused, degraded atomic.Uint64 }
	changedSubtotals []ledger.Subtotal // scratch of the flush
	changedLeftovers []wire.Figure     // likewise
	leftovers        *leftovers
	catchUp          *catchUp
	// listing is held for writing while a backend comes or goes, and for reading while a peer's
	// report is booked. It comes before Peer.mu.
	listing sync.RWMutex
}

// scratch holds the reusable buffers of one reservation.
type scratch struct {
	best  []ledger.Best
	order ledger.Order // the candidates of one owner
	index []int32      // their indexes in the whole order
	short []int32
	// offers are the candidates of the short list.
	offers []ledger.Candidate
	frame  []byte
	call   *call

	scores       []float64
	alternatives []alternative

	open     ledger.Order          // the copy of an order with limits
	excluded []state.BackendNumber // its backends that have no slot for the request
}

// Reserve chooses a candidate and books the request. It fails only if all candidates are full: see
// reserve_choice.go. It uses the first of these strategies that applies:
//
//   - Clear winner: one candidate leads by so much that its owner is only notified.
//   - Local: a backend that this node owns is nearly as good as the best.
//   - Ask: an owner chooses and books if its score is within a bound. If it refuses, another one is
//     asked. See attempt.spread and attempt.backOff.
//   - Degraded: an owner is unavailable, so this node chooses from what it knows.
//
// After a hang of this node, an order with limits first waits for the peers' loads, for up to 3 s:
// see reserve_woken.go.
func (l *Loads) Reserve(ctx context.Context, o *ledger.Order) ledger.Grant {
	g, _ := l.ReserveUpTo(ctx, o, math.MaxInt64, func() {})
	return g
}

// ReserveUpTo is Reserve, unless the cheapest of several candidates has more than maxNovel bytes of
// novel work and the node has peers. It then books nothing, and returns that candidate and false,
// so that the caller can claim the prompt first. Novel work is the part of the prompt that a
// backend would have to compute. After a pause it calls reprice, which may rewrite the order's
// candidates. A grant that is Full comes with true.
func (l *Loads) ReserveUpTo(ctx context.Context, o *ledger.Order, maxNovel int64, reprice func()) (ledger.Grant, bool) {
	if hasLimits(o) && l.catchUp.wait(ctx) {
		reprice()
	}
	v := l.owners.view.Load()
	if v.alone() {
		g := l.cfg.Ledger.Reserve(o)
		g.Owner = l.cfg.Node
		return g, true
	}
	defer state.Wake(l.flushDue) // loads have changed
	limited := hasLimits(o)
	if len(o.Candidates) == 1 {
		if !limited {
			return l.bookAndNotify(v, o, 0, ""), true // nothing is to be decided
		}
		maxNovel = math.MaxInt64
	}
	s := l.scratches.Get().(*scratch)
	defer l.scratches.Put(s)
	a := &attempt{
		loads: l, v: v, o: o, original: o, s: s, limited: limited, maxNovel: maxNovel, reprice: reprice,
		deadline: l.cfg.Now() + HealthyFactor*l.cfg.OwnerBudget,
	}
	s.excluded = s.excluded[:0]
	a.copyOrder()
	a.survey()
	if i, ok := a.clearWinner(); ok {
		return l.bookAndNotify(v, o, i, ""), true
	}
	if g, ok := a.preferLocal(); ok {
		return g, true
	}
	a.bytes = max(o.Candidates[a.cheapest().Index].Novel, 0) + int64(o.ActiveBytes) + 1
	l.contenders.enter(a.bytes)
	defer l.contenders.leave(a.bytes)
	g, decided := a.reserve(ctx)
	a.releaseUncertain(g, decided)
	return g, decided
}

// attempt is one reservation in progress.
//
// It may call several owners, and its calls share one deadline. An owner that did not answer may
// have booked the request. The attempt releases it there when it ends, unless that owner's backend
// was chosen.
type attempt struct {
	loads    *Loads
	v        *View
	o        *ledger.Order // original, or its copy if limited
	original *ledger.Order // the caller's
	limited  bool          // a candidate has MaxActive
	s        *scratch
	// A candidate with more novel work than maxNovel is not booked, because the caller must first
	// find out whether another request is placing the same prompt.
	maxNovel int64
	reprice  func()
	bytes    int64         // its share of contenders.bytes
	deadline time.Duration // for all calls up to the next pause
	extended bool          // the deadline was extended for a distant owner
	lastCall time.Duration // how long the latest answer took
	// reported is the score with which each owner has refused since the last pause.
	reported [ledger.MaxHolders]float64
	// uncertain has a bit for each owner that did not answer in time and may have booked the
	// request.
	uncertain uint64
}

// reserve asks owners until one grants the request or is unavailable, or all candidates are full.
// It has the same results as ReserveUpTo.
//
// limit is the score up to which the order's costs can be trusted, since requests that this node
// does not know about may share the prefix. Above it, and after every few refusals, backOff pauses
// and reads costs and loads again. spread picks the owner and the bound, the score above which that
// owner is to refuse. It draws among equally good owners when other requests compete. The last call
// has no bound.
func (a *attempt) reserve(ctx context.Context) (ledger.Grant, bool) {
	limit := a.validUpTo()
	for refusals, pauseDue := 0, false; ; {
		if outdated := a.cheapest().Score > limit; (outdated || pauseDue) && !a.looksFull() {
			a.backOff(ctx, outdated)
			limit = a.validUpTo()
		}
		if a.looksFull() {
			return a.askRemainingOwners(ctx), true
		}
		best := a.cheapest()
		if a.o.Candidates[best.Index].Novel > a.maxNovel {
			return ledger.Grant{Index: best.Index}, false
		}
		ownerIndex, bound := a.spread(refusals, limit)
		if a.isLastAsk(refusals) {
			bound = math.Inf(1)
		}
		a.collectForOwner(ownerIndex)
		excluded := len(a.s.excluded)
		if g, done := a.reserveWithOwner(ctx, ownerIndex, bound); done {
			return g, true
		}
		pauseDue = false
		if len(a.s.excluded) == excluded { // a full owner is no reason to wait, and is not asked again
			refusals++
			pauseDue = refusals%refusalsPerPause == 0
		}
		a.survey()
	}
}

// reserveWithOwner asks an owner for one of the collected candidates, and decides without it if it
// is unavailable. It reports whether the request has a backend.
func (a *attempt) reserveWithOwner(ctx context.Context, ownerIndex int, bound float64) (ledger.Grant, bool) {
	g, done, why := a.askOwner(ctx, ownerIndex, bound)
	switch {
	case why == "":
		return g, done
	case a.limited:
		return a.reserveDegradedSlot(ctx, why)
	}
	return a.reserveDegraded(why), true
}

// releaseUncertain releases the request at the owners that did not answer, except the owner of its
// backend.
func (a *attempt) releaseUncertain(g ledger.Grant, decided bool) {
	if a.uncertain == 0 {
		return
	}
	if decided && !g.Full {
		a.uncertain &^= 1 << a.v.owner(a.o.Candidates[g.Index].Backend)
	}
	for ownerIndex, p := range a.v.peers {
		if a.uncertain&(1<<ownerIndex) != 0 {
			a.loads.queueChange(p, wire.OpReleased, &wire.Hold{ID: a.o.ID})
		}
	}
}

// cheapest returns the candidate with the lowest score.
func (a *attempt) cheapest() ledger.Best {
	ownerIndex, _ := a.cheapestOwner()
	return a.s.best[ownerIndex]
}

// survey finds each owner's cheapest candidate by the latest loads.
func (a *attempt) survey() {
	a.s.best = a.loads.cfg.Ledger.BestPerOwner(a.o, a.v.ownerOf, uint8(a.v.self), a.s.best)
	for i := range a.s.best {
		if b := &a.s.best[i]; a.reported[i] > max(b.Score, 0) {
			b.Score = a.reported[i]
			b.Equal = 1
		}
	}
}

// step returns what this request adds to a candidate's score.
func (a *attempt) step(c *ledger.Candidate) float64 {
	if a.o.ByRequests {
		return a.o.LoadScale * c.Slowness
	}
	return a.o.LoadScale * c.Slowness * (a.o.ActiveBytes + float64(c.Novel))
}

// cheapestOwner returns the index of the owner with the lowest score, and the second-lowest score.
// Ties are weighted by the owners' numbers of equal candidates, so each candidate is equally
// likely.
func (a *attempt) cheapestOwner() (ownerIndex int, bound float64) {
	ownerIndex, bound = a.v.owner(a.o.Candidates[0].Backend), math.Inf(1)
	score, equal, tie := math.Inf(1), uint64(0), a.o.Tie
	for i := range a.s.best {
		b := &a.s.best[i]
		switch {
		case b.Index < 0:
		case b.Score < score:
			bound = score
			ownerIndex, score, equal = i, b.Score, uint64(b.Equal)
		case b.Score == score:
			bound = score
			equal += uint64(b.Equal)
			tie = ring.Mix(tie)
			if tie%equal < uint64(b.Equal) {
				ownerIndex = i
			}
		default:
			bound = min(bound, b.Score)
		}
	}
	return ownerIndex, bound
}

// drawOwner returns the owner of an alternative, a candidate that is as good as the cheapest one
// apart from its load. It draws in proportion to their room: how many requests each would be
// granted under the bound. One must have room.
func (l *Loads) drawOwner(list []alternative, bound float64) (owner int) {
	total := 0.0
	for _, c := range list {
		total += c.room(bound)
	}
	point := total * float64(l.turn.Add(goldenStep)) / (1 << 64)
	for _, c := range list {
		owner = c.owner
		point -= c.room(bound)
		if point < 0 {
			break
		}
	}
	return owner
}

// collectForOwner copies one owner's candidates into the scratch order.
func (a *attempt) collectForOwner(ownerIndex int) {
	s := a.s
	candidates := s.order.Candidates[:0]
	s.order = *a.o
	s.order.Candidates, s.index = candidates, s.index[:0]
	for i := range a.o.Candidates {
		if c := &a.o.Candidates[i]; a.v.owner(c.Backend) == ownerIndex && c.Novel <= a.maxNovel && !isExcluded(c) {
			s.order.Candidates = append(s.order.Candidates, *c)
			s.index = append(s.index, int32(i))
		}
	}
}

// reserveLocal reserves on one of the collected candidates, which this node owns. It returns false
// if all are full or above the bound.
func (a *attempt) reserveLocal(bound float64) (ledger.Grant, bool) {
	g, ok := a.loads.cfg.Ledger.ReserveFor(ledger.Self, &a.s.order, bound)
	if g.Full {
		a.excludeCollected()
		return g, false
	}
	if !ok {
		a.reported[a.v.self] = g.Score
		return g, false
	}
	a.loads.metrics.reservations.own.Inc()
	g.Index, g.Owner = int(a.s.index[g.Index]), a.loads.cfg.Node
	return g, true
}

// bookAndNotify books candidate i, which this node has chosen, and notifies its owner.
func (l *Loads) bookAndNotify(v *View, o *ledger.Order, i int, degraded string) ledger.Grant {
	cand := &o.Candidates[i]
	h := ledger.Held{ID: o.ID, Backend: cand.Backend, Novel: max(cand.Novel, 0)}
	g := ledger.Grant{Index: i, Score: l.cfg.Ledger.Score(o, i), Owner: v.names[v.owner(cand.Backend)]}
	g.Booked = l.cfg.Ledger.Adopt(ledger.Self, h)
	l.notifyHeld(v, h)
	if degraded != "" {
		return l.markDegraded(g, degraded)
	}
	l.metrics.reservations.clear.Inc()
	return g
}

// markDegraded marks and counts a grant that this node decided in place of the owner.
func (l *Loads) markDegraded(g ledger.Grant, why string) ledger.Grant {
	g.Degraded, g.Owner = true, l.cfg.Node
	l.metrics.reservations.degraded.WithLabelValues(why).Inc()
	l.count.degraded.Add(1)
	return g
}

// reserveDegraded picks the better of two random good candidates. Taking the best of a stale view
// would send all nodes to the same backend.
func (a *attempt) reserveDegraded(why string) ledger.Grant {
	best := &a.o.Candidates[a.cheapest().Index]
	limit := best.Cost + a.o.ActiveBytes
	good := a.s.index[:0]
	for i := range a.o.Candidates {
		if a.o.Candidates[i].Cost <= limit {
			good = append(good, int32(i))
		}
	}
	a.s.index = good
	n := uint64(len(good))
	first := int(good[a.loads.cfg.Rand()%n])
	second := int(good[a.loads.cfg.Rand()%n])
	if a.loads.cfg.Ledger.Score(a.o, second) < a.loads.cfg.Ledger.Score(a.o, first) {
		first = second
	}
	return a.loads.bookAndNotify(a.v, a.o, first, why)
}

// Peek chooses by what is known here and books nothing.
func (l *Loads) Peek(o *ledger.Order) ledger.Grant {
	g := l.cfg.Ledger.Peek(o)
	v := l.owners.view.Load()
	g.Owner = v.names[v.owner(o.Candidates[g.Index].Backend)]
	return g
}

// Prefilled releases a reservation's prefill load, here and at its owner.
func (l *Loads) Prefilled(id ledger.ID) bool {
	s, held := l.cfg.Ledger.BackendOf(id)
	ok := l.cfg.Ledger.Prefilled(id)
	if held && ok {
		l.notifyOwner(s, wire.OpPrefilled, id)
	}
	return ok
}

// Release ends a reservation, here and at its owner.
func (l *Loads) Release(id ledger.ID) bool {
	s, held := l.cfg.Ledger.BackendOf(id)
	ok := l.cfg.Ledger.Release(id)
	if l.leftovers.release(id) { // all peers have its hold
		for _, p := range l.peers.all() {
			l.queueChange(p, wire.OpReleased, &wire.Hold{ID: id})
		}
		state.Wake(l.flushDue)
	} else if held {
		l.notifyOwner(s, wire.OpReleased, id)
	}
	return ok
}

// Load returns the whole cluster's load on a backend, as known here.
func (l *Loads) Load(s state.BackendNumber) ledger.Load { return l.cfg.Ledger.Load(s) }

// MostActive returns the requests that take a backend's slots; see ledger.Ledger.MostActive.
func (l *Loads) MostActive(s state.BackendNumber) int64 { return l.cfg.Ledger.MostActive(s) }

// TakePeak returns the most sequences that a backend has had since the last call, as known here.
func (l *Loads) TakePeak(s state.BackendNumber) int64 { return l.cfg.Ledger.TakePeak(s) }

// JoinBatch adds a reservation to its backend's batch, and notifies the peers with the next flush.
func (l *Loads) JoinBatch(id ledger.ID, contextBytes int64, now time.Duration) {
	if l.leftovers.has(id) { // its memory is not booked, so it must count as a request of unknown size
		return
	}
	l.cfg.Ledger.JoinBatch(id, contextBytes, now)
	if l.HasPeers() {
		state.Wake(l.flushDue)
	}
}

var _ ledger.MemoryBooks = (*Loads)(nil)

// PeersWithPrefix is ledger.Ledger.PeersWithPrefix.
func (l *Loads) PeersWithPrefix(s state.BackendNumber, hash uint64) int {
	return l.cfg.Ledger.PeersWithPrefix(s, hash)
}

// SetMemory is ledger.Ledger.SetMemory. The peers are notified with the JoinBatch or Release that
// follows.
func (l *Loads) SetMemory(id ledger.ID, m ledger.Memory) {
	if !l.leftovers.has(id) { // m is of the backend as it was before it was dropped, and would replace the memory of the one listed again
		l.cfg.Ledger.SetMemory(id, m)
	}
}

// Occupancy returns what takes room on a backend in the whole cluster, as known here.
func (l *Loads) Occupancy(s state.BackendNumber) ledger.Occupancy { return l.cfg.Ledger.Occupancy(s) }

// OnDrop is ledger.Ledger.OnDrop.
func (l *Loads) OnDrop(dropped func(s state.BackendNumber, requests int64)) {
	l.cfg.Ledger.OnDrop(dropped)
}

// AppendChanged is as in ledger.Ledger.
func (l *Loads) AppendChanged(to []state.BackendNumber, since uint64) (changed []state.BackendNumber, next uint64, isComplete bool) {
	return l.cfg.Ledger.AppendChanged(to, since)
}

// Shortlist is as in ledger.Ledger.
func (l *Loads) Shortlist(o *ledger.Order, n, begin int, dst []int32) []int32 {
	return l.cfg.Ledger.Shortlist(o, n, begin, dst)
}

// BackendLoads appends the whole cluster's load on each backend to dst, as known here.
func (l *Loads) BackendLoads(dst []ledger.BackendLoad, numbers []state.BackendNumber) []ledger.BackendLoad {
	return l.cfg.Ledger.BackendLoads(dst, numbers)
}

// Totals returns the whole cluster's totals on a backend, as known here.
func (l *Loads) Totals(s state.BackendNumber, now time.Duration) ledger.Totals {
	return l.cfg.Ledger.Totals(s, now)
}

// Reset gives a number to a new backend without load.
func (l *Loads) Reset(s state.BackendNumber) { l.cfg.Ledger.Reset(s) }

// A node sends each owner the changes to its reservations with every flush. It sends the full set
// on each new link, after each change of owners, and every heldEvery. A lost change therefore
// affects balance only until the next set.
const (
	heldEvery = 2 * time.Second
	// heldPart keeps a frame of holds under 16 KiB, so that it does not delay reservations.
	heldPart = 500
)

func (l *Loads) notifyHeld(v *View, h ledger.Held) {
	if p, e := v.peer(h.Backend), l.backends.withNumber(h.Backend); p != nil && e != nil {
		l.queueChange(p, wire.OpHeld, &wire.Hold{ID: h.ID, Key: e.key, Novel: h.Novel, Prefilled: h.Prefilled})
	}
}

// notifyOwner queues a change for the backend's owner, and schedules a flush of the changed load.
func (l *Loads) notifyOwner(s state.BackendNumber, op wire.Op, id ledger.ID) {
	if p := l.owners.view.Load().peer(s); p != nil {
		l.queueChange(p, op, &wire.Hold{ID: id})
	}
	state.Wake(l.flushDue)
}

func (l *Loads) queueChange(p *Peer, op wire.Op, h *wire.Hold) {
	if p.changes.add(op, h) {
		p.changes.flush(p)
	}
}

// syncHeldSet sends an owner all of this node's reservations there. It blocks new calls meanwhile,
// or the owner could take one for released.
func (l *Loads) syncHeldSet(p *Peer, now time.Duration) {
	v := l.owners.view.Load()
	p.changes.flush(p)
	p.calls.mu.Lock()
	defer p.calls.mu.Unlock()
	pending := slices.Collect(maps.Keys(p.calls.waiting))
	holds := l.holdsAt(p, v)
	p.mu.Lock()
	p.heldDue = now + heldEvery
	nothing := len(holds) == 0 && !p.sentHolds
	p.sentHolds = len(holds) > 0
	p.mu.Unlock()
	if !nothing {
		l.sendHeldSet(p, holds, pending)
	}
}

// holdsAt returns this node's holds on a peer's backends, and those on backends that it no longer
// lists.
func (l *Loads) holdsAt(p *Peer, v *View) []wire.Hold {
	l.listing.RLock()
	defer l.listing.RUnlock()
	holds := l.leftovers.holds()
	for _, h := range l.cfg.Ledger.Holds(ledger.Self, nil, func(s state.BackendNumber) bool { return v.peer(s) == p }) {
		if key, isListed := l.backends.keyAt(h.Backend); isListed {
			holds = append(holds, wire.Hold{ID: h.ID, Key: key, Novel: h.Novel, Prefilled: h.Prefilled})
		}
	}
	return holds
}

func (l *Loads) sendHeldSet(p *Peer, holds []wire.Hold, pending []ledger.ID) {
	flags := byte(wire.FirstPart)
	for {
		n := min(len(holds), heldPart)
		if n == len(holds) {
			flags |= wire.LastPart
		}
		b := wire.AppendHeldSet(nil, flags, n)
		for i := range n {
			b = wire.AppendHold(b, &holds[i])
		}
		if n == len(holds) {
			b = wire.AppendIDs(b, pending)
			p.sendHoldFrame(wire.HeldSet, b)
			return
		}
		p.sendHoldFrame(wire.HeldSet, wire.AppendIDs(b, nil))
		holds, flags = holds[n:], 0
	}
}

// changeBuffer buffers the unsent state changes of reservations at one owner.
type changeBuffer struct {
	mu  sync.Mutex
	buf []byte
}

const (
	// changesFull is the size at which they are sent without waiting for a flush.
	changesFull = 4 << 10
	// changesBound bounds the buffer. The next held set repairs what is dropped.
	changesBound = 256 << 10
)

// add appends a change and reports whether the buffer should be sent now.
func (s *changeBuffer) add(op wire.Op, h *wire.Hold) (full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) < changesBound {
		s.buf = wire.AppendChange(s.buf, op, h)
	}
	return len(s.buf) >= changesFull
}

// flush sends the buffered changes.
func (s *changeBuffer) flush(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.buf) > 0 {
		p.sendHoldFrame(wire.Changes, s.buf)
		s.buf = s.buf[:0]
	}
}
