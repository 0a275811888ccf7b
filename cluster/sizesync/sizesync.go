// Package sizesync shares the cache sizes that nodes learn from responses, so that each response
// corrects the mirrors of all nodes. A mirror is the block map's estimate of one backend's cache,
// bounded by that size.
//
// A node sends its corrections with the next tick, and the later one wins. A new node gets all
// sizes ahead of its first copy of the block map, so that its mirrors have room for it. Every two
// seconds one peer in turn gets them too, which makes up for lost frames.
package sizesync

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/tablesync"
	"kvca/cluster/wire"
	"kvca/state"
)

const (
	// sizesPerFrame keeps a frame below 16 KiB.
	sizesPerFrame = 500
	repairTicks   = uint64(2 * time.Second / cluster.TickInterval)
)

type size struct {
	backend uint64 // the backend's key
	tokens  int64
	at      time.Duration // of the correction, since the node's epoch
}

// Service holds the last learned size of each open backend. It is safe for concurrent use.
type Service struct {
	apply  func(number state.BackendNumber, tokens int64)
	host   *cluster.Host
	sender *tablesync.Sender[size]

	mu      sync.Mutex
	sizes   map[uint64]size // by the backend's key
	pending map[uint64]size // the sizes that peers have not been sent
}

// New returns a service that passes the peers' sizes to apply, which must not call the service.
// Register it with the cluster before its first use.
func New(apply func(number state.BackendNumber, tokens int64)) *Service {
	return &Service{apply: apply, sizes: map[uint64]size{}, pending: map[uint64]size{}}
}

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.sender = tablesync.NewSender(host, tablesync.Config[size]{Kind: wire.CacheSizes, Append: appendSize, EntriesPerFrame: sizesPerFrame})
	return cluster.Hooks{Kinds: []byte{wire.CacheSizes}, Handle: s.handle, Tick: s.tick, BeforeSnapshot: s.sendAll, BackendClosed: s.forget}
}

// Publish sends the peers the size of a backend's cache, in tokens, as this node has learned it.
func (s *Service) Publish(number state.BackendNumber, tokens int64) {
	key, open := s.host.BackendKey(number)
	if !open {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sizes[key] = size{key, tokens, s.host.Now()}
	s.pending[key] = s.sizes[key]
}

func (s *Service) forget(key uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sizes, key)
	delete(s.pending, key)
}

func (s *Service) tick(n uint64, _ time.Duration) {
	peers := s.host.Peers()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.send(peers, s.pending)
	clear(s.pending)
	if n%repairTicks == 0 && len(peers) > 0 {
		next := n / repairTicks % uint64(len(peers))
		s.send(peers[next:next+1], s.sizes)
	}
}

func (s *Service) sendAll(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.send([]*cluster.Peer{to}, s.sizes)
}

func (s *Service) send(peers []*cluster.Peer, sizes map[uint64]size) {
	frames := s.sender.Frames(slices.SortedFunc(maps.Values(sizes), func(a, b size) int { return cmp.Compare(a.backend, b.backend) }))
	for _, peer := range peers {
		s.sender.Send(peer, frames)
	}
}

func appendSize(frame []byte, s size, now time.Duration) []byte {
	return wire.AppendCacheSize(frame, wire.CacheSize{Backend: s.backend, Tokens: s.tokens, Age: max(now-s.at, 0)})
}

func (s *Service) handle(from *cluster.Peer, kind byte, body []byte) {
	for r := wire.NewReader(body); r.Rest() > 0; {
		received := r.CacheSize()
		if r.Bad() {
			from.Malformed(kind)
			return
		}
		if _, number, open := s.host.Backend(received.Backend); open {
			s.merge(number, received)
		}
	}
}

func (s *Service) merge(number state.BackendNumber, received wire.CacheSize) {
	at := s.host.Now() - received.Age
	s.mu.Lock()
	defer s.mu.Unlock()
	if own, known := s.sizes[received.Backend]; known && (own.at > at || own.tokens == received.Tokens) {
		return
	}
	s.sizes[received.Backend] = size{received.Backend, received.Tokens, at}
	s.apply(number, received.Tokens)
}
