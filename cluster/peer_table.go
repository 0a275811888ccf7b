package cluster

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/time/rate"

	"kvca/cluster/link"
	"kvca/state/ledger"
)

// peerTable holds all peers. A holder number is reused once its node has neither membership nor lease.
type peerTable struct {
	log      *slog.Logger
	metrics  *metrics
	newState []func(*Peer) any // see PeerState

	mu     sync.RWMutex
	byName map[string]*Peer
	sorted []*Peer
	used   [ledger.MaxHolders]bool
}

// get returns the peer of that name, nil if it is unknown.
func (s *peerTable) get(name string) *Peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byName[name]
}

// getOrCreate returns the peer of that name, creating it if needed; nil if all numbers
// for holders are taken.
func (s *peerTable) getOrCreate(name string) *Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.byName[name]; p != nil {
		return p
	}
	for h := ledger.Self + 1; h < ledger.MaxHolders; h++ {
		if !s.used[h] {
			s.used[h] = true
			p := &Peer{name: name, holder: h, table: s}
			p.inbox, p.digests = newMailbox(inboxBytes, s.metrics.dropped), newMailbox(digestQueueBytes, s.metrics.dropped)
			for _, create := range s.newState {
				p.serviceState = append(p.serviceState, create(p))
			}
			p.window.advanced = make(chan struct{}, 1)
			p.fallback.limiter = rate.NewLimiter(fallbackPackets, fallbackBurst)
			p.fallback.loads = make(map[uint64]gossipedLoad)
			s.byName[name] = p
			s.sort()
			return p
		}
	}
	return nil
}

// remove drops a peer that is gone for good.
func (s *peerTable) remove(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName[p.name] == p {
		delete(s.byName, p.name)
		s.sort()
		s.used[p.holder] = false
	}
}

// all lists the peers by name. The list is shared and must not be changed.
func (s *peerTable) all() []*Peer {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.sorted
}

// broadcast sends a frame to all linked peers whose lane has room.
func (s *peerTable) broadcast(lane link.Lane, kind byte, body []byte) {
	for _, p := range s.all() {
		p.Send(lane, kind, body)
	}
}

// sort replaces the sorted list after a change. The caller holds mu.
func (s *peerTable) sort() {
	s.sorted = slices.SortedFunc(maps.Values(s.byName), func(a, b *Peer) int { return strings.Compare(a.name, b.name) })
}
