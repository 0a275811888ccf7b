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
	header [16]byte // scratch
	// sent samples the unacknowledged deltas, to measure lag.
	sent []sentDelta
	// dirty means that the peer missed a delta and has not repaired since.
	dirty atomic.Bool
	lag   atomic.Int64 // in nanoseconds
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

// sendUpdate sends one update, and reports whether the link took it. If it refuses a delta, the peer
// later sees a gap in the numbers. With relayed the peer is asked to pass the update on.
func (bs *blockSync) sendUpdate(p *Peer, l peerLink, u update, relayed bool) bool {
	s := &p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	lane, kind, header := link.Deltas, u.kind, s.header[:0]
	if len(u.body) <= smallDelta && l.Queued(link.Deltas) == 0 {
		lane = link.Urgent
	}
	if relayed {
		kind, header = wire.Relay, append(header, u.kind)
	}
	if u.kind != wire.Delta {
		return l.Send(lane, kind, header, u.body)
	}
	s.seq++
	if !l.Send(lane, kind, wire.AppendDelta(header, s.seq), u.body) {
		if !s.dirty.Swap(true) {
			bs.metrics.overflows.Inc()
		}
		return false
	}
	bs.metrics.deltaBytes.Add(float64(len(u.body)))
	if len(s.sent) < maxSent {
		s.sent = append(s.sent, sentDelta{s.seq, u.since})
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
		bs.sendUpdate(p, l, update{kind: wire.Delta, since: bs.cfg.Now()}, false)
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
