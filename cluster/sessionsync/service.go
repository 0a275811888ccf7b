// Package sessionsync keeps the session tables of all nodes in step.
//
// A node sends each turn that it records to its peers with the next flush, and its most
// recent sessions over every new link. The later turn wins. Nothing is repaired: a lost
// frame costs a hint until the session's next turn.
package sessionsync

import (
	"time"

	"kvca/cluster"
	"kvca/cluster/tablesync"
	"kvca/cluster/wire"
	"kvca/state/blockmap"
	"kvca/state/session"
)

const (
	// turnsPerFrame keeps a frame below 16 KiB, so that no reservation waits long for it.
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
	sender    *tablesync.Sender[session.Turn]
}

// New returns an empty table. The block map provides the backends' generations.
func New(locations *blockmap.Map) *Service { return &Service{locations: locations} }

// Register implements [cluster.Service].
func (s *Service) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.sender = tablesync.NewSender(host, tablesync.Config[session.Turn]{
		Kind: wire.Sessions, Append: s.appendTurn, EntriesPerFrame: turnsPerFrame, MaxPending: maxPending,
		Snapshot:      func() []session.Turn { return s.Recent(maxSnapshot) },
		SnapshotDelay: snapshotDelay, SnapshotFramesPerTick: 1,
	})
	return cluster.Hooks{
		Kinds: []byte{wire.Sessions}, Handle: s.handle, Flush: s.flush,
		LinkUp: s.restartSnapshot, LinkDown: s.sender.DropSnapshot, Tick: s.sender.ContinueSnapshots,
	}
}

// Record stores a turn here and at all peers.
func (s *Service) Record(turn session.Turn) {
	s.Table.Record(turn)
	s.sender.Queue(turn)
}

func (s *Service) flush() func(*cluster.Peer) {
	for _, frame := range s.sender.TakeFrames() {
		s.host.BroadcastSessions(frame)
	}
	return nil
}

// appendTurn skips a turn whose backend is gone or has lost its cache.
func (s *Service) appendTurn(frame []byte, t session.Turn, now time.Duration) []byte {
	backend, ok := s.host.BackendKey(t.Backend)
	if !ok || t.Generation != s.locations.Generation(t.Backend) {
		return frame
	}
	return wire.AppendSession(frame, wire.Session{Key: uint64(t.Key), Backend: backend, Bytes: t.Bytes, Idle: now - t.At})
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

// restartSnapshot starts again from the first turn, because the new link may replace one that has
// lost frames.
func (s *Service) restartSnapshot(to *cluster.Peer) {
	s.sender.DropSnapshot(to)
	s.sender.StartSnapshot(to)
}
