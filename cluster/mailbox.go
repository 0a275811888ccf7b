package cluster

import (
	"context"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Bounds of what waits to be applied and to be answered, a peer. What is beyond
// is dropped, counted, and found missing by the next comparison.
const (
	inboxBytes    = 4 << 20
	questionBytes = 1 << 18
)

// Mailbox hands frames from the reader of a link to a worker, in order.
type Mailbox struct {
	// MaxBytes bounds the queued bodies. Beyond it frames are dropped and counted.
	MaxBytes int
	dropped  prometheus.Counter
	apply    func(mail) // of a service

	mu     sync.Mutex
	frames []mail
	bytes  int
	busy   bool // the worker has a frame in hand
	wake   chan struct{}
}

type mail struct {
	kind byte
	body []byte
}

func newMailbox(maxBytes int, dropped prometheus.Counter) *Mailbox {
	return &Mailbox{MaxBytes: maxBytes, dropped: dropped, wake: make(chan struct{}, 1)}
}

// NewMailbox returns a mailbox whose frames are passed to apply by a goroutine that lives as long
// as the peer. Call it only while creating a [PeerState].
func (p *peer) NewMailbox(maxBytes int, apply func(body []byte)) *Mailbox {
	m := newMailbox(maxBytes, p.table.metrics.dropped)
	m.apply = func(f mail) { apply(f.body) }
	p.mailboxes = append(p.mailboxes, m)
	return m
}

// run applies frames as they arrive, until ctx ends.
func (m *Mailbox) run(ctx context.Context, apply func(mail)) {
	for ctx.Err() == nil {
		if f, ok := m.take(); ok {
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
func (m *Mailbox) drain(apply func(mail)) {
	for f, ok := m.take(); ok; f, ok = m.take() {
		apply(f)
	}
}

// Put takes a copy of the frame; false where the bound is reached.
func (m *Mailbox) Put(kind byte, body []byte) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.bytes+len(body) > m.MaxBytes {
		m.dropped.Inc()
		return false
	}
	m.frames = append(m.frames, mail{kind, append([]byte(nil), body...)})
	m.bytes += len(body)
	nudge(m.wake)
	return true
}

// idle is whether all frames so far have been worked off.
func (m *Mailbox) idle() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !m.busy && len(m.frames) == 0
}

// take returns the next frame; to come back for one is to have done with the last.
func (m *Mailbox) take() (mail, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.busy = len(m.frames) > 0; !m.busy {
		return mail{}, false
	}
	f := m.frames[0]
	m.frames[0] = mail{}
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
