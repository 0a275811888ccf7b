package cluster

import (
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// maxFigures bounds the current loads that an answer carries.
const maxFigures = 16

// handleReserve answers a Reserve frame as the owner. It runs on the link's reader and takes one pass over
// the candidates.
func (c *Cluster) handleReserve(p *Peer, l peerLink, r *wire.Reader) {
	ask, n := r.Ask()
	p.order = ledger.Order{
		ID: ask.ID, Candidates: p.order.Candidates[:0], ActiveBytes: ask.ActiveBytes,
		LoadScale: ask.LoadScale, ByRequests: ask.ByRequests, Tie: ask.Tie,
	}
	p.keys = p.keys[:0]
	v, now := c.view.Load(), c.cfg.Now()
	for range n {
		o := r.Offer()
		e := c.backends.withKey(o.Key)
		if e == nil || !c.answersFor(v, e, now) {
			continue
		}
		p.order.Candidates = append(p.order.Candidates, ledger.Candidate{
			Slot: e.slot, Cost: o.Cost, Slowness: o.Slowness, Bypass: o.Bypass, Novel: o.Novel,
		})
		p.keys = append(p.keys, e)
	}
	if r.Bad() {
		p.Malformed(wire.Reserve)
		return
	}
	kind, answer := c.reserveForPeer(p, &ask)
	c.sendAnswer(p, l, kind, &answer)
}

// reserveForPeer reserves among the candidates in the peer's scratch.
func (c *Cluster) reserveForPeer(p *Peer, ask *wire.Ask) (kind byte, a wire.Answer) {
	a.ID = ask.ID
	if len(p.order.Candidates) == 0 {
		a.Refusal = wire.NotOwner
		return wire.Refused, a
	}
	g, ok := c.cfg.Ledger.ReserveFor(p.holder, &p.order, ask.Bound)
	a.Key, a.Score = p.keys[g.Index].key, g.Score
	switch {
	case !ok:
		a.Refusal = wire.AboveBound
		return wire.Refused, a
	case !g.Booked:
		a.Refusal = wire.Released
		return wire.Refused, a
	}
	return wire.Granted, a
}

func (c *Cluster) sendAnswer(p *Peer, l peerLink, kind byte, a *wire.Answer) {
	n := min(len(p.keys), maxFigures)
	b := wire.AppendAnswer(p.reply[:0], a, n)
	for _, e := range p.keys[:n] {
		b = wire.AppendFigure(b, &wire.Figure{Key: e.key, Load: c.cfg.Ledger.Others(p.holder, e.slot)})
	}
	p.reply = b
	if l.Send(link.Urgent, kind, b) {
		c.metrics.answers.WithLabelValues(answerNames[kind]).Inc()
	}
}

var answerNames = map[byte]string{wire.Granted: "granted", wire.Refused: "refused"}

// handleChanges applies the state changes of a peer's reservations.
func (c *Cluster) handleChanges(p *Peer, r *wire.Reader) {
	for r.Rest() > 0 {
		op, h := r.Change()
		if r.Bad() {
			p.Malformed(wire.Changes)
			return
		}
		switch op {
		case wire.OpPrefilled:
			c.cfg.Ledger.PrefilledFor(p.holder, h.ID)
		case wire.OpReleased:
			c.cfg.Ledger.ReleaseFor(p.holder, h.ID)
		case wire.OpHeld:
			if e := c.backends.withKey(h.Key); e != nil {
				c.cfg.Ledger.Adopt(p.holder, held(e, &h))
			}
		}
	}
}

func held(e *backendState, h *wire.Hold) ledger.Held {
	return ledger.Held{ID: h.ID, Slot: e.slot, Novel: h.Novel, Prefilled: h.Prefilled}
}

// handleHeldSet collects the parts of a peer's held set. The last part replaces the ledger's record.
func (c *Cluster) handleHeldSet(p *Peer, r *wire.Reader) {
	flags, n := r.HeldSet()
	p.mu.Lock()
	if flags&wire.FirstPart != 0 {
		p.held = p.held[:0]
	}
	for range n {
		h := r.Hold()
		if e := c.backends.withKey(h.Key); e != nil && len(p.held) < ledger.MaxHeld {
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
		c.cfg.Ledger.Replace(p.holder, set, pending)
	}
}
