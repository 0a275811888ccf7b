package cluster

import (
	"context"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/state"
)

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
