package kvsync

import (
	"maps"
	"slices"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/kvindex"
)

// A stream mixes pages of a copy with changes. For each block, the last update to arrive must be
// the current one. Two rules ensure that:
//
//   - A page is read and sent under the same lock as changes, so it includes every change sent
//     before it.
//   - Pages use the bulk lane. So do changes, until the peer has acknowledged everything on that
//     lane; then they use the lane of deltas.
//
// A part that can't be sent, or is lost, ends the stream. A new one starts after a backoff.
const (
	// pageBlocks is how many blocks a page has: about 12 KiB.
	pageBlocks = 800
	// copyWindow bounds the unacknowledged bytes of all copies to one peer.
	copyWindow = 256 << 10
	// copyBudget bounds the bytes of pages in one flush, for all peers together.
	copyBudget = 1 << 20

	copyLane   = link.Bulk
	changeLane = link.Deltas

	minCopyPause = 250 * time.Millisecond
	maxCopyPause = 16 * time.Second
)

// sender streams one source to one peer.
type sender struct {
	f *Feed

	mu sync.Mutex // guards the fields below
	// wanted means that the peer has subscribed; offered, that it has the current offer.
	wanted, offered bool
	// active means that a stream is running. Otherwise a wanted one starts at due.
	active bool
	due    time.Duration
	pause  time.Duration
	began  time.Duration

	epoch, seq uint64
	copying    bool
	cursor     uint64
	lastBulk   uint64 // the last part that went by the bulk lane
	bulkAcked  bool   // the peer has acknowledged lastBulk
	pages      []pageSent
	bytes      int // of pages
}

type pageSent struct {
	seq   uint64
	bytes int
}

// stop ends the stream, if there is one.
func (t *sender) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.wanted = false
	t.endStream()
}

func (t *sender) endStream() {
	if t.active {
		t.active, t.copying, t.pages, t.bytes = false, false, nil, 0
		t.f.subscribers.Add(-1)
	}
}

// fail ends a stream that the peer can't follow; another begins after a pause.
func (t *sender) fail(now time.Duration) {
	if t.active && now-t.began > 8*t.pause {
		t.pause = minCopyPause
	}
	t.endStream()
	if t.due <= now {
		t.due = now + t.pause
		t.pause = min(2*t.pause, maxCopyPause)
	}
}

// handleWant subscribes or unsubscribes a peer. One that subscribes while its stream runs gets a
// new stream, after a pause.
func (x *Service) handleWant(p *peer, r *wire.Reader) {
	id, want := r.Want()
	if r.Bad() {
		return
	}
	t := p.senders.get(id)
	if t == nil {
		if want {
			p.senders.queueWithdrawals([]wire.SourceID{id})
			x.host.ScheduleFlush()
		}
		return
	}
	t.mu.Lock()
	switch {
	case !want:
		t.wanted = false
		t.endStream()
	case t.active:
		x.metrics.copies.again.Inc()
		t.fail(x.host.Now())
	case !t.wanted:
		x.metrics.copies.first.Inc()
		t.wanted = true
	}
	t.mu.Unlock()
	p.senders.markDue(t)
	x.host.ScheduleFlush()
}

// handleAck records how far a peer has applied a stream.
func (x *Service) handleAck(p *peer, r *wire.Reader) {
	id, epoch, seq := r.KVAck()
	if r.Bad() {
		return
	}
	t := p.senders.get(id)
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.active || t.epoch != epoch {
		return
	}
	n := 0
	for n < len(t.pages) && t.pages[n].seq <= seq {
		t.bytes -= t.pages[n].bytes
		n++
	}
	t.pages = append(t.pages[:0], t.pages[n:]...)
	if t.copying {
		x.host.ScheduleFlush()
	} else if seq >= t.lastBulk {
		t.bulkAcked = true
	}
}

// flushPeer sends a peer its pending offers, changes and pages. budget is the remaining bytes for
// pages. Only the flush calls it.
func (x *Service) flushPeer(p *peer, all []feedChanges, budget *int) {
	// Changes go first, since only this flush has them. All else can be sent by a later one.
	for i := range all {
		if t := p.senders.get(all[i].f.state.id); t != nil && t.f == all[i].f {
			x.sendChanges(p, t, &all[i])
		}
	}
	due, gone := p.senders.pending()
	for i, id := range gone {
		if !p.Send(changeLane, wire.KVOffer, wire.AppendSourceOffer(nil, &wire.SourceOffer{ID: id, Gone: true})) {
			p.senders.queueWithdrawals(gone[i:])
			return
		}
	}
	room := copyWindow
	for _, t := range due {
		t.mu.Lock()
		room -= t.bytes
		t.mu.Unlock()
	}
	for _, t := range due {
		t.mu.Lock()
		if x.sendOfferAndPages(p, t, &room, budget) {
			p.senders.markDone(t)
		}
		t.mu.Unlock()
	}
}

// sendChanges sends a batch of changes, in parts small enough not to delay urgent frames.
func (x *Service) sendChanges(p *peer, t *sender, n *feedChanges) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.active {
		return
	}
	sent := !n.lost
	for from, i := 0, 0; sent && (i == 0 || from < len(n.batch)); i++ {
		part := wire.Part{Reset: n.reset && i == 0, BlockSize: n.blockSize}
		if part.Reset && t.copying { // after a reset, the changes alone are complete
			t.copying, part.Last = false, true
		}
		to := len(n.batch)
		if i < len(n.cuts) {
			to = n.cuts[i]
		}
		sent = t.send(p, &part, n.batch[from:to])
		from = to
	}
	if sent {
		x.metrics.changeBytes.Add(float64(len(n.batch)))
		return
	}
	x.metrics.copies.overflow.Inc()
	t.fail(x.host.Now())
	p.senders.markDue(t)
}

// send sends a part by the lane that keeps the order. The caller holds mu.
func (t *sender) send(p *peer, part *wire.Part, held []byte) bool {
	lane := changeLane
	if !t.bulkAcked {
		lane, part.Ack = copyLane, true
	}
	part.ID, part.Epoch, part.Seq, part.Begin = t.f.state.id, t.epoch, t.seq+1, t.seq == 0
	head := wire.AppendPart(nil, part)
	if !p.Send(lane, wire.KVPart, head, held) {
		return false
	}
	if t.seq++; lane == copyLane {
		t.lastBulk = t.seq
	}
	return true
}

// sendOfferAndPages sends a sender's pending offer and pages, and reports whether it has finished.
// The caller holds t.mu.
func (x *Service) sendOfferAndPages(p *peer, t *sender, room, budget *int) (done bool) {
	if !t.offered {
		o := t.f.offer()
		if t.offered = p.Send(changeLane, wire.KVOffer, wire.AppendSourceOffer(nil, &o)); !t.offered {
			return false
		}
	}
	if !t.wanted {
		return true
	}
	if !t.active {
		now := x.host.Now()
		if now < t.due {
			return false
		}
		t.start(x.epochs.Add(1), now)
	}
	for t.copying && *room > 0 && *budget > 0 {
		n := t.sendPage(p)
		if n == 0 {
			return false
		}
		x.metrics.copyBytes.Add(float64(n))
		*room -= n
		*budget -= n
	}
	return !t.copying
}

// start begins a stream. Changes are collected from now on, so none falls between copy and stream.
func (t *sender) start(epoch uint64, now time.Duration) {
	t.active, t.began = true, now
	t.epoch, t.seq, t.lastBulk, t.bulkAcked = epoch, 0, 0, false
	t.copying, t.cursor = true, 0
	t.f.subscribers.Add(1)
}

// sendPage sends the next page and returns its size, or 0 if the link refused it.
func (t *sender) sendPage(p *peer) int {
	var scratch [pageBlocks]kvindex.Held
	size := t.f.Source.Stats().BlockSize
	held, next := t.f.Source.Page(t.cursor, pageBlocks, scratch[:0])
	body := make([]byte, 0, 16*len(held))
	for i := range held {
		body = wire.AppendHeld(body, &held[i])
	}
	if !t.send(p, &wire.Part{Last: next == 0, BlockSize: size}, body) {
		return 0
	}
	t.cursor, t.copying = next, next != 0
	n := len(body) + 64
	t.pages, t.bytes = append(t.pages, pageSent{t.seq, n}), t.bytes+n
	return n
}

// peerSenders holds the senders of all published sources for one peer.
type peerSenders struct {
	mu     sync.Mutex
	linked bool // the link is up
	all    map[wire.SourceID]*sender
	due    map[*sender]bool
	gone   []wire.SourceID
}

// begin starts over with a new link: all feeds are offered.
func (s *peerSenders) begin(feeds map[wire.SourceID]*Feed) {
	s.end()
	s.mu.Lock()
	s.linked, s.all, s.due = true, make(map[wire.SourceID]*sender), make(map[*sender]bool)
	s.mu.Unlock()
	for _, f := range feeds {
		s.add(f)
	}
}

// end forgets all streams.
func (s *peerSenders) end() {
	s.mu.Lock()
	all := s.all
	s.linked, s.all, s.due, s.gone = false, nil, nil, nil
	s.mu.Unlock()
	for _, t := range all {
		t.stop()
	}
}

func (s *peerSenders) add(f *Feed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.linked && s.all[f.state.id] == nil {
		t := &sender{f: f, pause: minCopyPause}
		s.all[f.state.id] = t
		s.due[t] = true
	}
}

func (s *peerSenders) remove(f *Feed) {
	s.mu.Lock()
	t := s.all[f.state.id]
	if t != nil && t.f == f {
		delete(s.all, f.state.id)
		delete(s.due, t)
		s.gone = append(s.gone, f.state.id)
	}
	s.mu.Unlock()
	if t != nil {
		t.stop()
	}
}

func (s *peerSenders) get(id wire.SourceID) *sender {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[id]
}

// markDue marks a sender as having work for the next flush.
func (s *peerSenders) markDue(t *sender) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all[t.f.state.id] == t {
		s.due[t] = true
	}
}

func (s *peerSenders) offerAgain(f *Feed) {
	t := s.get(f.state.id)
	if t == nil || t.f != f {
		return
	}
	t.mu.Lock()
	t.offered = false
	t.mu.Unlock()
	s.markDue(t)
}

func (s *peerSenders) hasWork() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.due)+len(s.gone) > 0
}

// pending returns the senders with work, which stay marked until markDone, and takes the withdrawn
// sources.
func (s *peerSenders) pending() (due []*sender, gone []wire.SourceID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	gone, s.gone = s.gone, nil
	return slices.Collect(maps.Keys(s.due)), gone
}

func (s *peerSenders) markDone(t *sender) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.due, t)
}

// maxGone bounds the pending withdrawals, which a peer can cause by subscribing to unknown sources.
const maxGone = 1 << 16

func (s *peerSenders) queueWithdrawals(gone []wire.SourceID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.linked && len(s.gone) < maxGone {
		s.gone = append(s.gone, gone...)
	}
}
