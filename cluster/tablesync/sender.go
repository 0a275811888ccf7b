// Package tablesync sends the entries of a replicated table to the peers. It batches new entries
// until the next flush, splits them into frames, and paces the snapshot that a new peer gets.
// Delivery is best effort: a table that must repair a loss sends its entries again.
package tablesync

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
)

// Config describes a table with entries of type T.
type Config[T any] struct {
	// Kind is the kind of the frames that Send and snapshots write. They use the bulk lane.
	Kind byte
	// Append encodes one entry, or returns the frame unchanged to skip the entry.
	Append func(frame []byte, entry T, now time.Duration) []byte
	// EntriesPerFrame should keep a frame below 16 KiB, so that no reservation waits long for it.
	EntriesPerFrame int
	// MaxPending bounds the entries that wait for a flush. Queue drops further entries.
	MaxPending int

	// Snapshot returns the entries that a new peer gets. Only StartSnapshot needs it.
	Snapshot func() []T
	// SnapshotDelay is the time from StartSnapshot to the first frame.
	SnapshotDelay time.Duration
	// SnapshotFramesPerTick limits a snapshot's rate.
	SnapshotFramesPerTick int
}

// Sender sends the entries of one table. It is safe for concurrent use.
type Sender[T any] struct {
	host *cluster.Host
	cfg  Config[T]

	mu        sync.Mutex
	pending   []T
	snapshots map[*cluster.Peer]*snapshot[T] // at most one for each linked peer
}

// snapshot is a copy of the table on its way to one peer.
type snapshot[T any] struct {
	due    time.Duration
	unsent []T // nil until the snapshot is due
}

// NewSender returns a sender. Call it from the service's Register.
func NewSender[T any](host *cluster.Host, cfg Config[T]) *Sender[T] {
	return &Sender[T]{host: host, cfg: cfg, snapshots: make(map[*cluster.Peer]*snapshot[T])}
}

// Queue keeps a copy of the entries for TakeFrames, and schedules a flush. It does nothing on a
// node without peers.
func (s *Sender[T]) Queue(entries ...T) {
	if len(s.host.Peers()) == 0 {
		return
	}
	s.mu.Lock()
	if len(s.pending) < s.cfg.MaxPending {
		s.pending = append(s.pending, entries...)
	}
	s.mu.Unlock()
	s.host.ScheduleFlush()
}

// TakeFrames empties the queue, and returns its entries as frames.
func (s *Sender[T]) TakeFrames() [][]byte {
	s.mu.Lock()
	pending := s.pending
	s.pending = nil
	s.mu.Unlock()
	return s.Frames(pending)
}

// Frames encodes entries. It returns no frame if there are no entries.
func (s *Sender[T]) Frames(entries []T) (frames [][]byte) {
	for part := range slices.Chunk(entries, s.cfg.EntriesPerFrame) {
		frames = append(frames, s.encodeFrame(part))
	}
	return frames
}

func (s *Sender[T]) encodeFrame(entries []T) (frame []byte) {
	now := s.host.Now()
	for _, entry := range entries {
		frame = s.cfg.Append(frame, entry, now)
	}
	return frame
}

// Send sends frames to a peer. A frame is lost if the link is down or full.
func (s *Sender[T]) Send(to *cluster.Peer, frames [][]byte) {
	for _, frame := range frames {
		to.Send(link.Bulk, s.cfg.Kind, frame)
	}
}

// StartSnapshot begins to send the table to a peer that shares locations with this node, unless a
// snapshot is already on its way there. The service must also register ContinueSnapshots and
// DropSnapshot.
func (s *Sender[T]) StartSnapshot(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.snapshots[to] != nil || !s.host.SharesLocations(to) {
		return
	}
	now := s.host.Now()
	s.snapshots[to] = &snapshot[T]{due: now + s.cfg.SnapshotDelay}
	s.continueSnapshot(to, now)
}

// ContinueSnapshots sends the next frames of each snapshot. It is the hook for cluster.Hooks.Tick.
func (s *Sender[T]) ContinueSnapshots(_ uint64, now time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for to := range s.snapshots {
		s.continueSnapshot(to, now)
	}
}

// continueSnapshot sends the next frames of a snapshot that is due. A frame that the link does not
// take is tried again on the next tick. The caller holds s.mu.
func (s *Sender[T]) continueSnapshot(to *cluster.Peer, now time.Duration) {
	snap := s.snapshots[to]
	if now < snap.due {
		return
	}
	if snap.unsent == nil {
		snap.unsent = s.cfg.Snapshot()
	}
	for range s.cfg.SnapshotFramesPerTick {
		n := min(len(snap.unsent), s.cfg.EntriesPerFrame)
		if n == 0 || !to.Send(link.Bulk, s.cfg.Kind, s.encodeFrame(snap.unsent[:n])) {
			break
		}
		snap.unsent = snap.unsent[n:]
	}
	if len(snap.unsent) == 0 || !s.host.SharesLocations(to) {
		delete(s.snapshots, to)
	}
}

// DropSnapshot cancels a peer's snapshot. It is the hook for cluster.Hooks.LinkDown.
func (s *Sender[T]) DropSnapshot(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.snapshots, to)
}
