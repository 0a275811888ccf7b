package cluster

import (
	"context"
	"math"
	"slices"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// maxFigures bounds the current loads that an answer carries. A refusal as full has up to
// maxOffers, since they name the backends that it is about.
const maxFigures = 16

// handleReserve answers a Reserve frame as the owner. It runs on the link's reader and takes one
// pass over the candidates.
func (l *Loads) handleReserve(p *Peer, conn peerLink, r *wire.Reader) {
	ask, n := r.Ask()
	p.order = ledger.Order{
		ID: ask.ID, Candidates: p.order.Candidates[:0], ActiveBytes: ask.ActiveBytes,
		LoadScale: ask.LoadScale, ByRequests: ask.ByRequests, Tie: ask.Tie,
	}
	p.keys = p.keys[:0]
	v, now := l.owners.view.Load(), l.cfg.Now()
	for i := range n {
		o := r.Offer()
		e := l.backends.withKey(o.Key)
		if e == nil || !l.owners.answersFor(v, e, now) {
			continue
		}
		p.order.Candidates = append(p.order.Candidates, ledger.Candidate{
			Backend: e.number, Cost: o.Cost, Slowness: o.Slowness, Bypass: o.Bypass, Novel: o.Novel, Ref: int32(i),
		})
		p.keys = append(p.keys, e)
	}
	if r.Rest() > 0 {
		readLimits(r, n, p.order.Candidates)
	}
	if r.Bad() {
		p.Malformed(wire.Reserve)
		return
	}
	if hasLimits(&p.order) && l.catchUp.isBehind() { // it answers as no owner, so the peer decides by its own, newer loads
		p.order.Candidates, p.keys = p.order.Candidates[:0], p.keys[:0]
	}
	for i := range p.order.Candidates {
		if c := &p.order.Candidates[i]; l.isTooNew(c, now) {
			makeFull(c)
		}
	}
	kind, answer := l.reserveForPeer(p, &ask)
	l.sendAnswer(p, conn, kind, &answer)
}

// readLimits reads the limits of n offers into the candidates that were kept of them. A candidate's
// Ref is its place among the offers.
func readLimits(r *wire.Reader, n int, kept []ledger.Candidate) {
	for i := range n {
		if limit := r.MaxActive(); len(kept) > 0 && int(kept[0].Ref) == i {
			kept[0].MaxActive = limit
			kept = kept[1:]
		}
	}
}

// reserveForPeer reserves among the candidates in the peer's scratch.
func (l *Loads) reserveForPeer(p *Peer, ask *wire.Ask) (kind byte, a wire.Answer) {
	a.ID = ask.ID
	if len(p.order.Candidates) == 0 {
		a.Refusal = wire.NotOwner
		return wire.Refused, a
	}
	g, ok := l.cfg.Ledger.ReserveFor(p.holder, &p.order, ask.Bound)
	a.Key, a.Score = p.keys[g.Index].key, g.Score
	switch {
	case g.Full:
		a.Refusal = wire.Full
		return wire.Refused, a
	case !ok:
		a.Refusal = wire.AboveBound
		return wire.Refused, a
	case !g.Booked:
		a.Refusal = wire.Released
		return wire.Refused, a
	}
	return wire.Granted, a
}

func (l *Loads) sendAnswer(p *Peer, conn peerLink, kind byte, a *wire.Answer) {
	n := min(len(p.keys), maxFigures)
	if a.Refusal == wire.Full {
		n = min(len(p.keys), maxOffers)
	}
	b := wire.AppendAnswer(p.reply[:0], a, n)
	for _, e := range p.keys[:n] {
		b = wire.AppendFigure(b, &wire.Figure{Key: e.key, Load: l.cfg.Ledger.Others(p.holder, e.number)})
	}
	p.reply = b
	if conn.Send(link.Urgent, kind, b) {
		l.metrics.answers.WithLabelValues(answerNames[kind]).Inc()
	}
}

var answerNames = map[byte]string{wire.Granted: "granted", wire.Refused: "refused"}

// handleChanges applies the state changes of a peer's reservations.
func (l *Loads) handleChanges(p *Peer, r *wire.Reader) {
	for r.Rest() > 0 {
		op, h := r.Change()
		if r.Bad() {
			p.Malformed(wire.Changes)
			return
		}
		switch op {
		case wire.OpPrefilled:
			l.cfg.Ledger.PrefilledFor(p.holder, h.ID)
		case wire.OpReleased:
			l.cfg.Ledger.ReleaseFor(p.holder, h.ID)
		case wire.OpHeld:
			if e := l.backends.withKey(h.Key); e != nil {
				l.cfg.Ledger.Adopt(p.holder, held(e, &h))
			}
		}
	}
}

func held(e *backendState, h *wire.Hold) ledger.Held {
	return ledger.Held{ID: h.ID, Backend: e.number, Novel: h.Novel, Prefilled: h.Prefilled}
}

// handleHeldSet collects the parts of a peer's held set. The last part replaces the ledger's
// record. The pending ids are those whose grant may still be on its way to the peer. They stay if
// they are booked here.
func (l *Loads) handleHeldSet(p *Peer, r *wire.Reader) {
	flags, n := r.HeldSet()
	p.mu.Lock()
	if flags&wire.FirstPart != 0 {
		p.held = p.held[:0]
	}
	for range n {
		h := r.Hold()
		if e := l.backends.withKey(h.Key); e != nil && len(p.held) < ledger.MaxHeld {
			p.held = append(p.held, held(e, &h))
		}
	}
	set := p.held
	p.mu.Unlock()
	pending := r.IDs(nil)
	if r.Bad() {
		p.Malformed(wire.HeldSet)
		return
	}
	if flags&wire.LastPart != 0 {
		l.replaceHolds(p, set, pending)
	}
}

// replaceHolds applies a peer's whole held set. A hold that is missing from it may have moved to a
// new owner that this node does not know about yet. So this node relies on subtotals for that
// backend, as a new owner does.
func (l *Loads) replaceHolds(p *Peer, set []ledger.Held, pending []ledger.ID) {
	var emptied []*backendState
	now := l.cfg.Now()
	for _, number := range l.cfg.Ledger.BackendsLosingHolds(p.holder, set, pending) {
		if e := l.backends.withNumber(number); e != nil {
			l.owners.countReportedLoads(e, now)
			emptied = append(emptied, e)
		}
	}
	l.cfg.Ledger.Replace(p.holder, set, pending)
	for _, e := range emptied {
		l.owners.awaitHolds(e, now)
	}
}

const (
	// rosterMargin is how long a list of backends may take from its turn to be sent until the peers
	// act on it.
	rosterMargin = 2 * wire.RosterEvery
	// flushesPerStep is the time in which a node takes one share of the free slots without their
	// owner. Peers normally learn of that after one flush, and later on a busy host.
	flushesPerStep = 4
	// maxStepWait bounds a request's wait for such a share. It then counts the backends as full.
	maxStepWait = 500 * time.Millisecond
)

// newOwnerWait returns how long a node with the given number of backends waits before it grants a
// slot of a backend that it has just begun to own.
//
// Normally only a backend's owner gives away its free slots. In two situations several nodes could
// each give away the same ones. Take an engine with 8 free slots, and four nodes at which requests
// wait:
//
//   - The engine is new. Each node takes itself for the owner until it has the others' lists of
//     backends, so it would get 32 requests. A new backend's owner therefore calls it full until
//     those lists have gone round.
//   - The owner does not answer. Each other node decides by the loads that it knows, so the engine
//     would get 24. They therefore take the slots a few at a time, and hear of each other's in
//     between. The engine gets 10 at most.
func newOwnerWait(backends int) time.Duration { return wire.RosterPause(backends) + rosterMargin }

// markNew starts that wait for a backend.
func (l *Loads) markNew(e *backendState) {
	until := int64(l.cfg.Now() + newOwnerWait(l.backends.count()))
	e.newUntil.Store(until)
	l.anyNewUntil.Store(max(until, l.anyNewUntil.Load()))
}

// isTooNew reports whether a candidate has a limit, and this node has had it for too short a time
// to decide on its slots.
func (l *Loads) isTooNew(c *ledger.Candidate, now time.Duration) bool {
	if c.MaxActive == 0 || int64(now) >= l.anyNewUntil.Load() {
		return false
	}
	e := l.backends.withNumber(c.Backend)
	return e != nil && int64(now) < e.newUntil.Load()
}

// reserveDegradedSlot is reserveDegraded among the collected candidates, whose owner is
// unavailable. If none has a free slot by the loads here, it excludes them and returns false.
func (a *attempt) reserveDegradedSlot(ctx context.Context, why string) (ledger.Grant, bool) {
	l := a.loads
	for end := l.cfg.Now() + maxStepWait; l.cfg.Now() < end; {
		l.catchUp.wait(ctx) // the call may have failed because this node hung
		i, isFree := a.pickFreeCandidate()
		if !isFree {
			break
		}
		if g, ok := a.bookWithinShare(i); ok {
			return l.markDegraded(g, why), true
		}
		if l.waiter.wait(ctx, nil, l.cfg.FlushEvery) == Cancelled {
			break
		}
	}
	a.excludeCollected()
	return ledger.Grant{}, false
}

// pickFreeCandidate returns the index of a collected candidate with a free slot: the better of two
// random good ones, or else the best.
func (a *attempt) pickFreeCandidate() (i int, isFree bool) {
	books, collected := a.loads.cfg.Ledger, &a.s.order
	best := books.Peek(collected)
	if best.Full {
		return 0, false
	}
	pair := *collected
	pair.Candidates = a.drawGoodPair(best.Index)
	g := books.Peek(&pair)
	if g.Full {
		return best.Index, true
	}
	return slices.IndexFunc(collected.Candidates, func(c ledger.Candidate) bool { return c.Backend == pair.Candidates[g.Index].Backend }), true
}

// drawGoodPair returns two random collected candidates that cost little more than the best one.
func (a *attempt) drawGoodPair(best int) []ledger.Candidate {
	cfg, s := &a.loads.cfg, a.s
	limit := s.order.Candidates[best].Cost + a.o.ActiveBytes
	s.offers = s.offers[:0]
	for i, c := range s.order.Candidates {
		if i == best || c.Cost <= limit {
			s.offers = append(s.offers, c)
		}
	}
	n := uint64(len(s.offers))
	first, second := s.offers[cfg.Rand()%n], s.offers[cfg.Rand()%n]
	return append(s.offers[:0], first, second)
}

// bookWithinShare books collected candidate i without its owner. It returns false if the candidate
// is full, or if this node has just had its share: one slot, or more while all nodes' shares
// together leave half of the free ones.
func (a *attempt) bookWithinShare(i int) (ledger.Grant, bool) {
	l, only := a.loads, a.s.order
	only.Candidates = only.Candidates[i : i+1]
	c := &only.Candidates[0]
	if c.MaxActive > 0 {
		free := int64(c.MaxActive) - c.Bypass - l.cfg.Ledger.Load(c.Backend).Active
		share := max(free/int64(2*a.v.Size()), 1)
		if !l.degradedSlots.add(c.Backend, 1, float64(share-1), l.cfg.Now(), flushesPerStep*l.cfg.FlushEvery) {
			return ledger.Grant{}, false
		}
	}
	g, ok := l.cfg.Ledger.ReserveFor(ledger.Self, &only, math.Inf(1))
	if ok {
		l.notifyHeld(a.v, ledger.Held{ID: a.o.ID, Backend: c.Backend, Novel: max(c.Novel, 0)})
		g.Index = int(a.s.index[i])
	}
	return g, ok
}
