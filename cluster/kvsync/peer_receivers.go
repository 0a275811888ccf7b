package kvsync

import (
	"kvca/cluster"
	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// peerReceivers holds the offers and incoming parts of one peer.
type peerReceivers struct {
	box    *cluster.Mailbox
	offers map[wire.SourceID]*offer // guarded by Service.mu
	held   []kvindex.Held           // scratch of the mailbox's worker
}

const (
	// inboxBytes bounds the bytes of a peer's parts that wait to be applied.
	inboxBytes = 4 << 20
	// maxPeerOffers bounds what a peer may offer.
	maxPeerOffers = 1 << 14
)

// linkUp and linkDown follow the links of peers.
func (x *Service) linkUp(node *cluster.Peer) {
	p := x.peer(node)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.withdrawAll(p)
	p.receivers.box.Clear()
	p.senders.begin(x.feeds)
	x.host.ScheduleFlush()
}

func (x *Service) linkDown(node *cluster.Peer) {
	p := x.peer(node)
	x.mu.Lock()
	defer x.mu.Unlock()
	p.receivers.box.Clear()
	p.senders.end()
	x.withdrawAll(p)
}

// withdrawAll withdraws all offers of a peer.
func (x *Service) withdrawAll(p *peer) {
	offers := p.receivers.offers
	p.receivers.offers = make(map[wire.SourceID]*offer)
	for _, o := range offers {
		x.withdraw(o)
	}
}

// handleFrame handles control frames at once, so that none is dropped, and queues parts for the worker.
func (x *Service) handleFrame(node *cluster.Peer, kind byte, body []byte) {
	p := x.peer(node)
	r := wire.NewReader(body)
	switch kind {
	case wire.KVOffer:
		x.handleOffer(p, &r)
	case wire.KVWant:
		x.handleWant(p, &r)
	case wire.KVAck:
		x.handleAck(p, &r)
	case wire.KVPart:
		if !p.receivers.box.Put(kind, body) {
			x.requestAllAgain(p)
		}
	}
	if r.Bad() {
		p.Malformed(kind)
	}
}

// requestAllAgain requests all of a peer's sources again, because a part was dropped.
func (x *Service) requestAllAgain(p *peer) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, o := range p.receivers.offers {
		o.receiver.mu.Lock()
		if o.source != nil && !o.lost {
			o.lost, o.requestDue = true, true
		}
		o.receiver.mu.Unlock()
	}
}

func (x *Service) handlePart(p *peer, body []byte) {
	r := wire.NewReader(body)
	if x.readPart(p, &r); r.Bad() {
		p.Malformed(wire.KVPart)
	}
}

func (x *Service) handleOffer(p *peer, r *wire.Reader) {
	received := r.SourceOffer()
	if r.Bad() {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	o := p.receivers.offers[received.ID]
	switch {
	case received.Gone:
		if o != nil {
			delete(p.receivers.offers, received.ID)
			x.withdraw(o)
		}
		return
	case !p.Linked() || o == nil && len(p.receivers.offers) >= maxPeerOffers:
		return
	case o == nil:
		o = &offer{state: x.sourceFor(received.ID), peer: p}
		p.receivers.offers[received.ID] = o
		o.state.offers = append(o.state.offers, o)
	}
	x.updateOffer(o, &received)
}

// updateOffer updates an offer. The caller holds mu.
func (x *Service) updateOffer(o *offer, received *wire.SourceOffer) {
	o.live, o.problem = received.Live, received.Problem
	if received.Model != "" {
		o.model = received.Model
	}
	x.choosePublisher(o.state)
}

func (x *Service) readPart(p *peer, r *wire.Reader) {
	part := r.Part()
	x.mu.Lock()
	o := p.receivers.offers[part.ID]
	if o != nil && o != o.state.chosen {
		o.unsubscribeDue = true
	}
	x.mu.Unlock()
	if o == nil || r.Bad() {
		return
	}
	if x.applyPart(o, &part, func() bool { return x.applyBlocks(o.source, p, r, part.BlockSize) }) {
		x.mu.Lock()
		o.updateVisibility(o.live)
		x.mu.Unlock()
	}
}

// applyBlocks applies the blocks of a part; false if they can't be read.
func (x *Service) applyBlocks(s *kvindex.Source, p *peer, r *wire.Reader, blockSize int) bool {
	for r.Rest() > 0 {
		held := p.receivers.held[:0]
		for r.Rest() > 0 && len(held) < pageBlocks {
			held = append(held, r.Held())
		}
		p.receivers.held = held
		if r.Bad() {
			return false
		}
		s.Put(held, blockSize)
	}
	return !r.Bad()
}
