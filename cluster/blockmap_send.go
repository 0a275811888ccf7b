package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
)

// deltaSender is the stream of deltas to one peer.
type deltaSender struct {
	mu     sync.Mutex
	seq    uint64
	header [8]byte // scratch
	// sent samples the unacknowledged deltas, to measure lag.
	sent []sentDelta
	// unsent dates the oldest update that the peer may not have got, until it asks for what it missed.
	unsent repairNeeds
	// dirty means that the peer missed a delta and has not repaired since.
	dirty atomic.Bool
	lag   atomic.Int64 // in nanoseconds

	// These belong to the flush: the link that it last used, and the highest announcement that may
	// not have gone over that link.
	link   peerLink
	missed uint64
}

type sentDelta struct {
	seq   uint64
	since time.Duration
}

// maxSent bounds the frames that are measured at a time.
const maxSent = 256

// smallDelta is the size up to which an update uses the urgent lane, if it overtakes no other.
// A whole flush then takes one write.
const smallDelta = 4 << 10

func updateLane(l peerLink, body []byte) link.Lane {
	if len(body) <= smallDelta && l.Queued(link.Deltas) == 0 {
		return link.Urgent
	}
	return link.Deltas
}

// sendBatch sends the updates of a flush, if the peer shares locations.
func (bs *blockSync) sendBatch(p *Peer, l peerLink, b *batch) {
	if !bs.shares(l) {
		return
	}
	for _, frame := range b.sessions {
		l.Send(updateLane(l, frame), wire.Sessions, frame)
	}
	if p.out.link != l || b.lost {
		p.out.link = l
		p.out.missed = b.lastAnnouncement
	}
	form := byNumber
	if !p.supports(link.Announcements) {
		form = withoutSteps
	} else if b.confirmsUpTo(p.out.missed) {
		form = withHashes
	}
	runs := b.encode(form)
	if len(runs) > 0 && !bs.sendDelta(p, l, runs, b.since) {
		p.out.missed = b.lastAnnouncement
	}
}

// sendDelta sends runs that have waited since a time, and reports whether the link took them. If
// not, the peer later sees a gap in the numbers.
func (bs *blockSync) sendDelta(p *Peer, l peerLink, runs []byte, since time.Duration) bool {
	s := &p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq++
	if !l.Send(updateLane(l, runs), wire.Delta, wire.AppendDelta(s.header[:0], s.seq), runs) {
		s.unsent.add(missedSince(since))
		if !s.dirty.Swap(true) {
			bs.metrics.overflows.Inc()
		}
		return false
	}
	bs.metrics.deltaBytes.Add(float64(len(runs)))
	if len(s.sent) < maxSent {
		s.sent = append(s.sent, sentDelta{s.seq, since})
	}
	return true
}

// skipDelta leaves a gap in the numbers, so that the peer repairs what was lost before it was sent.
func (bs *blockSync) skipDelta(p *Peer) {
	p.out.dirty.Store(true)
	bs.revealGap(p) // a peer that has had no delta yet would accept any number
	p.out.mu.Lock()
	defer p.out.mu.Unlock()
	p.out.seq++
}

// endLink records that the link is down, and has lost the deltas that are not acknowledged.
func (s *deltaSender) endLink() {
	s.dirty.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sent) > 0 {
		s.unsent.add(missedSince(s.sent[0].since))
	}
	s.sent = s.sent[:0]
}

// takeUnsent returns what the peer may not have got, for a repair that sends it.
func (s *deltaSender) takeUnsent() repairNeeds {
	s.mu.Lock()
	defer s.mu.Unlock()
	unsent := s.unsent
	s.unsent = repairNeeds{}
	return unsent
}

// addUnsent undoes takeUnsent, after the repair has failed.
func (s *deltaSender) addUnsent(unsent repairNeeds) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsent.add(unsent)
}

// handleAck takes an Ack: the peer has applied all up to seq.
func (bs *blockSync) handleAck(p *Peer, r *wire.Reader) {
	seq, held := r.Ack()
	if r.Bad() {
		p.Malformed(wire.Ack)
		return
	}
	s := &p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for n < len(s.sent) && s.sent[n].seq <= seq {
		n++
	}
	if n == 0 {
		return
	}
	s.lag.Store(int64(max(bs.cfg.Now()-s.sent[n-1].since-held, 0)))
	s.sent = append(s.sent[:0], s.sent[n:]...)
}

// revealGap sends a dirty peer an empty delta, so that it notices the gap even when nothing else is
// sent.
func (bs *blockSync) revealGap(p *Peer) {
	if l := p.connected(); l != nil && p.out.dirty.Load() && bs.shares(l) && l.Queued(link.Deltas) == 0 {
		bs.sendDelta(p, l, nil, bs.cfg.Now())
	}
}

// shares reports whether block hashes mean the same at both ends of a link.
func (c *shared) shares(l peerLink) bool {
	hello := l.Hello()
	return hello.BlockSize == c.cfg.BlockSize && hello.CBR == c.cfg.CBR
}

// sharesWith reports whether a peer is linked and has compatible block hashes.
func (c *shared) sharesWith(p *Peer) bool {
	l := p.connected()
	return l != nil && c.shares(l)
}
