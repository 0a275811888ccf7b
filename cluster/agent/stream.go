package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"kvca/cluster/link"
	"kvca/cluster/wire"
)

// stream is one link with a node. It is the link's receiver.
type stream struct {
	a    *Agent
	addr string
	peer *link.Peer
	end  context.CancelFunc
	done chan struct{}

	mu  sync.Mutex
	out map[*Replica]*sendWindow
}

const (
	// flushDelay is how long changes are batched.
	flushDelay = 3 * time.Millisecond
	// window and windowParts bound a source's unacknowledged bytes and parts.
	window      = 256 << 10
	windowParts = 256
	// ackTimeout ends a link whose node acknowledges nothing.
	ackTimeout = 10 * time.Second
)

// sendWindow tracks the unacknowledged parts of one source.
type sendWindow struct {
	epoch        uint64
	parts        []sentPart
	bytes        int
	subscribed   bool
	restart      bool // a KVWant arrived and is not applied yet
	lastProgress time.Time
}

type sentPart struct {
	seq   uint64
	bytes int
}

// Up implements link.Receiver: all sources are offered.
func (s *stream) Up(p *link.Peer) {
	s.peer, s.out = p, make(map[*Replica]*sendWindow)
	for _, m := range s.a.replicas {
		s.out[m] = &sendWindow{}
		m.forgetLink()
	}
	s.a.linked(p.Name(), s.addr)
	var ctx context.Context
	ctx, s.end = context.WithCancel(context.Background())
	s.done = make(chan struct{})
	go func() {
		defer close(s.done)
		s.sendLoop(ctx)
	}()
	s.a.wake()
}

// Down implements link.Receiver.
func (s *stream) Down(*link.Peer, error) {
	s.end()
	<-s.done
	for _, m := range s.a.replicas {
		m.detach()
	}
}

// Frame implements link.Receiver: what the node wants, and has applied.
func (s *stream) Frame(p *link.Peer, kind byte, body []byte) {
	r := wire.NewReader(body)
	switch kind {
	case wire.KVWant:
		id, want := r.Want()
		s.handleWant(id, want, &r)
	case wire.KVAck:
		id, epoch, seq := r.KVAck()
		s.handleAck(id, epoch, seq, &r)
	default:
		return // a later version's
	}
	if r.Bad() {
		p.Close(errors.New("a frame from the node can't be read"))
	}
	s.a.wake()
}

func (s *stream) handleWant(id wire.SourceID, want bool, r *wire.Reader) {
	m := s.a.byID[id]
	if m == nil || r.Bad() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.out[m].subscribed, s.out[m].restart = want, true
}

func (s *stream) handleAck(id wire.SourceID, epoch, seq uint64, r *wire.Reader) {
	m := s.a.byID[id]
	if m == nil || r.Bad() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.out[m]
	if f.epoch != epoch {
		return
	}
	n := 0
	for n < len(f.parts) && f.parts[n].seq <= seq {
		f.bytes -= f.parts[n].bytes
		n++
	}
	f.parts = append(f.parts[:0], f.parts[n:]...)
	f.lastProgress = time.Now()
}

// sendLoop sends changes until ctx ends.
func (s *stream) sendLoop(ctx context.Context) {
	wait := func(d time.Duration, signal <-chan struct{}) bool {
		select {
		case <-ctx.Done():
			return false
		case <-signal:
		case <-time.After(d):
		}
		return true
	}
	for wait(ackTimeout/4, s.a.changed) && wait(flushDelay, nil) {
		s.peer.Hold()
		for _, m := range s.a.replicas {
			if err := s.sendSource(m); err != nil {
				s.peer.Close(err)
			}
		}
		s.peer.Flush()
	}
}

var (
	errBehind = errors.New("the node is too far behind")
	errSilent = errors.New("the node sends no acknowledgements")
)

// sendSource sends one source's changes, as far as its window allows.
func (s *stream) sendSource(m *Replica) error {
	if o, due := m.offer(); due && !s.peer.Send(link.Deltas, wire.AgentOffer, wire.AppendAgentOffer(nil, m.backend, &o)) {
		return errBehind
	}
	s.applySubscription(m)
	for s.hasWindow(m) {
		part, events, ok := m.nextPart(nil)
		if !ok {
			return nil
		}
		head := wire.AppendPart(nil, &part)
		if !s.peer.Send(link.Deltas, wire.AgentPart, head, events) {
			return errBehind
		}
		s.recordSent(m, part.Seq, len(head)+len(events))
	}
	return s.checkProgress(m)
}

// applySubscription starts or stops a stream after a KVWant.
func (s *stream) applySubscription(m *Replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.out[m]
	if !f.restart {
		return
	}
	f.restart = false
	if !f.subscribed {
		m.detach()
		return
	}
	f.epoch, f.parts, f.bytes, f.lastProgress = s.a.epochs.Add(1), nil, 0, time.Now()
	m.startStream(f.epoch)
}

func (s *stream) hasWindow(m *Replica) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.out[m]
	return f.subscribed && !f.restart && f.bytes < window && len(f.parts) < windowParts
}

func (s *stream) recordSent(m *Replica, seq uint64, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.out[m]
	if len(f.parts) == 0 {
		f.lastProgress = time.Now()
	}
	f.parts = append(f.parts, sentPart{seq, bytes})
	f.bytes += bytes
}

// checkProgress returns an error if parts have been unacknowledged for ackTimeout.
func (s *stream) checkProgress(m *Replica) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.out[m]; len(f.parts) > 0 && time.Since(f.lastProgress) > ackTimeout {
		return errSilent
	}
	return nil
}
