// Package sessionsync keeps the session tables of all nodes in step.
//
// A node sends each turn that it records to its peers with the next flush, and its most
// recent sessions over every new link. The later turn wins. Nothing is repaired: a lost
// frame costs a hint until the session's next turn.
package sessionsync

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/blockmap"
	"kvca/state/session"
)

const (
	// turnsPerFrame keeps a frame below 16 KiB, so that no reservation waits long behind it.
	turnsPerFrame = 400
	// maxPending bounds the turns that wait for a flush; further ones are not sent.
	maxPending = 4096
	// maxSnapshot bounds the turns that a new link gets, one frame a tick.
	maxSnapshot = 16384
	// snapshotDelay gives a new peer the time to find its backends. It would skip the
	// sessions of those that it does not know yet.
	snapshotDelay = 3 * time.Second
)

// Service is a session table that shares what it records. Register it with the cluster
// before its first use.
type Service struct {
	session.Table
	locations *blockmap.Map
	host      *cluster.Host

	mu        sync.Mutex
	pending   []session.Turn
	snapshots []*snapshot // at most one a linked peer
}

// snapshot is the table on its way over a new link.
type snapshot struct {
	to    *cluster.Peer
	due   time.Duration
	turns []session.Turn // still to send; nil until it is due
}

// New returns an empty table. The block map tells the backends' generations.
func New(locations *blockmap.Map) *Service { return &Service{locations: locations} }

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	return cluster.Hooks{
		Kinds: []byte{wire.Sessions}, Handle: s.handle, Flush: s.flush,
		LinkUp: s.planSnapshot, LinkDown: s.dropSnapshot, Tick: s.sendSnapshots,
	}
}

// Record stores a turn here and at all peers.
func (s *Service) Record(turn session.Turn) {
	s.Table.Record(turn)
	if len(s.host.Peers()) == 0 {
		return
	}
	s.mu.Lock()
	if len(s.pending) < maxPending {
		s.pending = append(s.pending, turn)
	}
	s.mu.Unlock()
	s.host.ScheduleFlush()
}

func (s *Service) flush() func(*cluster.Peer) {
	s.mu.Lock()
	pending := s.pending
	s.pending = nil
	s.mu.Unlock()
	for turns := range slices.Chunk(pending, turnsPerFrame) {
		s.host.BroadcastSessions(s.encode(turns))
	}
	return nil
}

// encode leaves out turns whose backend is gone or has lost its cache.
func (s *Service) encode(turns []session.Turn) (frame []byte) {
	now := s.host.Now()
	for _, t := range turns {
		if backend, ok := s.host.BackendKey(t.Backend); ok && t.Generation == s.locations.Generation(t.Backend) {
			frame = wire.AppendSession(frame, wire.Session{Key: uint64(t.Key), Backend: backend, Bytes: t.Bytes, Idle: now - t.At})
		}
	}
	return frame
}

func (s *Service) handle(from *cluster.Peer, kind byte, body []byte) {
	now := s.host.Now()
	for r := wire.NewReader(body); r.Rest() > 0; {
		t := r.Session()
		if r.Bad() || t.Key == 0 {
			from.Malformed(kind)
			return
		}
		if _, number, ok := s.host.Backend(t.Backend); ok && t.Idle <= session.MaxIdle {
			s.Table.Record(session.Turn{
				Key: session.Key(t.Key), Backend: number, Generation: s.locations.Generation(number), Bytes: t.Bytes, At: now - t.Idle,
			})
		}
	}
}

func (s *Service) planSnapshot(to *cluster.Peer) {
	s.dropSnapshot(to)
	if s.host.SharesLocations(to) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.snapshots = append(s.snapshots, &snapshot{to: to, due: s.host.Now() + snapshotDelay})
	}
}

func (s *Service) dropSnapshot(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.snapshots = slices.DeleteFunc(s.snapshots, func(o *snapshot) bool { return o.to == to })
}

// sendSnapshots sends the next frame of each snapshot that is due, and drops the complete ones.
func (s *Service) sendSnapshots(_ uint64, now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.snapshots = slices.DeleteFunc(s.snapshots, func(o *snapshot) bool {
		if now < o.due {
			return false
		}
		if o.turns == nil {
			o.turns = s.Recent(maxSnapshot)
		}
		if n := min(len(o.turns), turnsPerFrame); n > 0 && o.to.Send(link.Bulk, wire.Sessions, s.encode(o.turns[:n])) {
			o.turns = o.turns[n:]
		}
		return len(o.turns) == 0
	})
}
