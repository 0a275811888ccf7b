package kvsync

import (
	"maps"
	"slices"
	"sync"

	"kvca/cluster/wire"
)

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
