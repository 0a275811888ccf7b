package cluster

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
)

// Bounds of the pending delta.
const (
	// flushBytes is the size at which it is flushed early.
	flushBytes = 32 << 10
	// batchBytes is its maximum size. Further runs are lost, and all peers become dirty.
	batchBytes = 512 << 10
)

// outbox gathers runs for all peers: each is encoded once, and one copy of a
// batch is shared by all links.
type outbox struct {
	mu    sync.Mutex
	batch []byte
	since time.Duration // when the first run of the batch came
	lost  bool
	full  chan struct{} // flushBytes are reached
}

func newOutbox() outbox { return outbox{full: make(chan struct{}, 1)} }

func (o *outbox) add(r *wire.Run, now time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.batch) == 0 {
		o.since = now
	}
	if len(o.batch)+8*len(r.Hashes)+64 > batchBytes {
		o.lost = true
		return
	}
	if o.batch = wire.AppendRun(o.batch, r); len(o.batch) >= flushBytes {
		signal(o.full)
	}
}

// takeBatch returns the batch, and begins another.
func (o *outbox) takeBatch() (batch []byte, since time.Duration, lost bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	batch, since, lost = append([]byte(nil), o.batch...), o.since, o.lost
	o.batch, o.lost = o.batch[:0], false
	return batch, since, lost
}

// deltaSender is the stream of deltas to one peer.
type deltaSender struct {
	mu  sync.Mutex
	seq uint64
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

// smallDelta is the size up to which a delta uses the urgent lane, if it overtakes no other delta.
const smallDelta = 4 << 10

// sendDelta sends one batch. If the link refuses it, the peer later sees a gap in the numbers.
func (bs *blockSync) sendDelta(p *Peer, l peerLink, batch []byte, since time.Duration) {
	s := &p.out
	lane := link.Deltas
	if len(batch) <= smallDelta && l.Queued(link.Deltas) == 0 {
		lane = link.Urgent
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq++
	var header [8]byte
	if !p.Send(lane, wire.Delta, wire.AppendDelta(header[:0], s.seq), batch) {
		if !s.dirty.Swap(true) {
			bs.metrics.overflows.Inc()
		}
		return
	}
	bs.metrics.deltaBytes.Add(float64(len(batch)))
	if len(s.sent) < maxSent {
		s.sent = append(s.sent, sentDelta{s.seq, since})
	}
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
