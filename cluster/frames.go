package cluster

import (
	"context"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/cluster/wire"
	"kvca/state"
	"kvca/state/blockmap"
)

// dispatcher passes each frame of a peer to the part that handles it: at once on the link's reader,
// or through a Mailbox on one of the peer's workers.
type dispatcher struct {
	*shared
	loads   *Loads
	blocks  *blockSync
	facts   *factStore
	workers workers
}

// handleFrame dispatches one frame. Frames that requests wait for are handled at once.
func (d *dispatcher) handleFrame(l peerLink, kind byte, body []byte) {
	p := d.peers.get(l.Name())
	if p == nil || p.connected() != l {
		return
	}
	r := wire.NewReader(body)
	switch kind {
	case wire.Reserve:
		d.loads.handleReserve(p, l, &r)
	case wire.Granted, wire.Refused:
		p.health.RecordAnswer()
		p.calls.deliver(kind == wire.Granted, &r)
	case wire.Claim:
		d.loads.handleClaim(p, &r)
	case wire.Claimed:
		d.loads.handleClaimed(p, &r)
	case wire.Changes:
		d.loads.handleChanges(p, &r)
	case wire.HeldSet:
		d.loads.handleHeldSet(p, &r)
	case wire.Subtotals:
		d.loads.handlePeerLoads(p, &r)
	case wire.Ages:
		d.blocks.handleAges(p, &r)
	case wire.Ack:
		d.blocks.handleAck(p, &r)
	case wire.PageAck:
		p.window.handleAck(&r)
	case wire.Digest:
		d.enqueue(p, p.digests, kind, body)
	case wire.Delta:
		if len(body) <= smallDelta && p.inbox.idle() {
			d.blocks.applyDelta(p, &r, &p.run)
			return
		}
		d.enqueue(p, p.inbox, kind, body)
	case wire.Page, wire.PageEnd, wire.Facts:
		d.enqueue(p, p.inbox, kind, body)
	default:
		switch s := d.services.ofKind(kind); {
		case s == nil:
			d.metrics.malformed.WithLabelValues("unknown_kind").Inc()
		case s.FollowsFacts:
			d.enqueue(p, p.inbox, kind, body)
		default:
			s.Handle(p, kind, body)
		}
	}
}

// enqueue queues a frame for a worker. If the mailbox is full, it schedules a repair. It then also
// stops expecting the blocks that the peer has announced as being computed, since the dropped frame
// may have confirmed or retracted them.
func (d *dispatcher) enqueue(p *Peer, m *Mailbox, kind byte, body []byte) {
	if !m.Put(kind, body) {
		p.repair.request()
		p.announced.unexpectAll(d.cfg.Map)
	}
}

// applyQueued applies one frame; run is scratch.
func (d *dispatcher) applyQueued(p *Peer, m queuedFrame, run *wire.Run) {
	r := wire.NewReader(m.body)
	switch m.kind {
	case wire.Delta:
		d.blocks.applyDelta(p, &r, run)
		return
	case wire.Page:
		d.blocks.applyPage(p, &r, run, len(m.body))
	case wire.PageEnd:
		d.blocks.handlePageEnd(p, &r)
	case wire.Facts:
		if d.facts.handleFacts(&r) > 0 {
			p.Malformed(m.kind)
		}
	default:
		d.services.ofKind(m.kind).Handle(p, m.kind, m.body)
	}
	if r.Bad() {
		p.Malformed(m.kind)
	}
}

// workers are the goroutines that drain the peers' mailboxes. They run from a peer's first link
// until it is removed.
type workers struct {
	sync.WaitGroup
	mu   sync.Mutex
	ctx  context.Context // of Run; nil before
	stop map[*Peer]context.CancelFunc
}

func (w *workers) begin(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ctx, w.stop = ctx, make(map[*Peer]context.CancelFunc)
}

// startWorkers gives a peer its workers, once.
func (d *dispatcher) startWorkers(p *Peer) {
	w := &d.workers
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx == nil || w.ctx.Err() != nil || w.stop[p] != nil {
		return
	}
	ctx, cancel := context.WithCancel(w.ctx)
	w.stop[p] = cancel
	w.Go(func() {
		var run wire.Run
		p.inbox.run(ctx, func(m queuedFrame) { d.applyQueued(p, m, &run) })
	})
	w.Go(func() {
		var theirs, ours blockmap.Digest
		p.digests.run(ctx, func(m queuedFrame) { d.blocks.answerDigest(ctx, p, m.body, &theirs, &ours) })
	})
	for _, m := range p.mailboxes {
		w.Go(func() { m.run(ctx, m.apply) })
	}
}

func (w *workers) end(p *Peer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if cancel := w.stop[p]; cancel != nil {
		cancel()
		delete(w.stop, p)
	}
}

// Bounds on a peer's queued updates and digests, in bytes. The next repair recovers dropped frames.
const (
	inboxBytes       = 4 << 20
	digestQueueBytes = 1 << 18
)

// Mailbox hands frames from the reader of a link to a worker, in order.
type Mailbox struct {
	// MaxBytes bounds the queued bodies. Beyond it frames are dropped and counted.
	MaxBytes int
	dropped  prometheus.Counter
	apply    func(queuedFrame) // of a service

	mu     sync.Mutex
	frames []queuedFrame
	bytes  int
	busy   bool // the worker is applying a frame
	wake   chan struct{}
}

type queuedFrame struct {
	kind byte
	body []byte
}

func newMailbox(maxBytes int, dropped prometheus.Counter) *Mailbox {
	return &Mailbox{MaxBytes: maxBytes, dropped: dropped, wake: make(chan struct{}, 1)}
}

// NewMailbox returns a mailbox whose frames are passed to apply by a goroutine that lives as long
// as the peer. Call it only while creating a [PeerState].
func (p *Peer) NewMailbox(maxBytes int, apply func(body []byte)) *Mailbox {
	m := newMailbox(maxBytes, p.table.metrics.dropped)
	m.apply = func(f queuedFrame) { apply(f.body) }
	p.mailboxes = append(p.mailboxes, m)
	return m
}

// run applies frames as they arrive, until ctx ends.
func (m *Mailbox) run(ctx context.Context, apply func(queuedFrame)) {
	for ctx.Err() == nil {
		if f, ok := m.pop(); ok {
			apply(f)
			continue
		}
		select {
		case <-ctx.Done():
		case <-m.wake:
		}
	}
}

// drain applies the frames that are queued.
func (m *Mailbox) drain(apply func(queuedFrame)) {
	for f, ok := m.pop(); ok; f, ok = m.pop() {
		apply(f)
	}
}

// Put queues a copy of the frame. It returns false if the mailbox is full.
func (m *Mailbox) Put(kind byte, body []byte) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.bytes+len(body) > m.MaxBytes {
		m.dropped.Inc()
		return false
	}
	m.frames = append(m.frames, queuedFrame{kind, append([]byte(nil), body...)})
	m.bytes += len(body)
	state.Wake(m.wake)
	return true
}

// idle reports whether all queued frames have been applied.
func (m *Mailbox) idle() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.busy && len(m.frames) == 0
}

// pop returns the next frame, and marks the previous one as applied.
func (m *Mailbox) pop() (queuedFrame, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.busy = len(m.frames) > 0; !m.busy {
		return queuedFrame{}, false
	}
	f := m.frames[0]
	m.frames[0] = queuedFrame{}
	if m.frames = m.frames[1:]; len(m.frames) == 0 {
		m.frames = nil
	}
	m.bytes -= len(f.body)
	return f, true
}

// Clear drops what waits.
func (m *Mailbox) Clear() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.frames, m.bytes = nil, 0
}
