package kvsync

import (
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// receiver is the incoming stream of one source.
type receiver struct {
	mu     sync.Mutex
	source *kvindex.Source // nil while it is not chosen
	feed   *Feed           // republishes an agent's source

	epoch, seq   uint64
	begun        bool          // a stream has begun
	lost         bool          // a part is missing; ignore the rest of this stream
	copied       bool          // the copy is whole
	requestDue   bool          // KVWant could not be sent
	unacked      bool          // KVAck could not be sent
	lastActivity time.Duration // the last part or request
	requestedAt  time.Duration
}

// copyTimeout is how long an incomplete stream may be silent before a new copy is requested. The
// whole copy may have been dropped.
const copyTimeout = 5 * time.Second

// requestPause limits how often a copy is requested, so that a lossy link does not cause endless
// copying.
const requestPause = 250 * time.Millisecond

// begin sets the source that receives the stream.
func (h *receiver) begin(source *kvindex.Source, f *Feed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.source, h.feed = source, f
	h.epoch, h.seq, h.begun, h.lost, h.copied, h.unacked = 0, 0, false, false, false, false
}

// end discards the stream. It returns the feed that the caller must close, if any.
func (h *receiver) end() *Feed {
	h.mu.Lock()
	defer h.mu.Unlock()
	source, f := h.source, h.feed
	h.source, h.feed, h.requestDue = nil, nil, false
	if f == nil && source != nil {
		source.Close()
	}
	return f
}

// requestCopy asks the publisher for a full copy.
func (o *offer) requestCopy(now time.Duration) {
	o.receiver.mu.Lock()
	defer o.receiver.mu.Unlock()
	o.requestCopyLocked(now)
}

func (o *offer) requestCopyLocked(now time.Duration) {
	if o.requestDue = o.requestedAt != 0 && now-o.requestedAt < requestPause; o.requestDue {
		return // retry sends it later
	}
	o.lastActivity, o.requestedAt = now, now
	o.requestDue = !o.send(link.Deltas, wire.KVWant, wire.AppendWant(nil, o.state.id, true))
}

// retry repeats requests and acknowledgements that failed or timed out.
func (o *offer) retry(now time.Duration) {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.requestDue || (h.lost || !h.copied) && now-h.lastActivity >= copyTimeout {
		o.requestCopyLocked(now)
	}
	if h.unacked {
		o.acknowledge()
	}
}

// acknowledge sends the number of the last applied part. The caller holds receiver.mu.
func (o *offer) acknowledge() {
	o.unacked = !o.send(link.Deltas, wire.KVAck, wire.AppendKVAck(nil, o.state.id, o.epoch, o.seq))
}

// updateVisibility exposes the source to lookups if it is live and completely copied. The caller
// holds Service.mu.
func (o *offer) updateVisibility(live bool) {
	h := &o.receiver
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.feed != nil:
		h.feed.setLive(live && h.copied)
		h.feed.setProblem(o.problem)
	case h.source != nil:
		h.source.SetLive(live && h.copied)
	}
}

// checkSequence classifies a part as next in order, after a gap, or (neither) stale. The caller
// holds h.mu.
func (h *receiver) checkSequence(part *wire.Part) (apply, gap bool) {
	switch {
	case h.source == nil:
		return false, false
	case part.Begin:
		if h.begun && part.Epoch <= h.epoch {
			return false, false // a late part of an earlier stream
		}
		h.epoch, h.begun, h.lost, h.copied = part.Epoch, true, false, false
		return true, false
	case h.begun && part.Epoch < h.epoch || h.lost:
		return false, false
	case h.begun && part.Epoch == h.epoch && part.Seq <= h.seq:
		return false, false
	}
	gap = !h.begun || part.Epoch != h.epoch || part.Seq != h.seq+1
	return !gap, gap
}

// applyPart checks a part's number and calls content to apply it. It reports whether a copy started
// or finished. content returns false for a part that it can't read, which counts as a gap.
func (x *Service) applyPart(o *offer, part *wire.Part, content func() bool) (turned bool) {
	h, now := &o.receiver, x.host.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	apply, gap := h.checkSequence(part)
	if !apply && !gap {
		return false
	}
	h.lastActivity = now
	if apply {
		if part.Begin || part.Reset {
			h.source.Reset()
		}
		h.seq = part.Seq
		gap = !content()
	}
	if gap {
		h.lost = true
		x.metrics.gaps.Inc()
		o.requestCopyLocked(now)
		return false
	}
	if part.Last {
		h.copied = true
	}
	if part.Ack {
		o.acknowledge()
	}
	return part.Begin || part.Last
}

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

// handleFrame handles control frames at once, so that none is dropped, and queues parts for the
// worker.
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
