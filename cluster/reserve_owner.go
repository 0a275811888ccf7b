package cluster

import (
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// maxFigures bounds the current loads that an answer carries. A refusal as full has up to maxOffers,
// since they name the backends that it is about.
const maxFigures = 16

// handleReserve answers a Reserve frame as the owner. It runs on the link's reader and takes one pass over
// the candidates.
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

// readLimits reads the limits of n offers into the candidates that were kept of them. A candidate's Ref
// is its place among the offers.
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

// handleHeldSet collects the parts of a peer's held set. The last part replaces the ledger's record.
// The pending ids are those whose grant may still be on its way to the peer. They stay if they are booked here.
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

// replaceHolds applies a peer's whole held set. A hold that is missing from it may have moved to a new owner that this node has not heard
// of yet. So this node relies on subtotals for that backend, as a new owner does.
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
