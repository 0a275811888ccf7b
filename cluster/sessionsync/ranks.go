package sessionsync

import (
	"slices"
	"sync"
	"time"

	"kvca/cluster"
	"kvca/cluster/link"
	"kvca/cluster/wire"
	"kvca/state/session"
)

// Ranks is a table of data-parallel ranks that shares what it records. Register it with the cluster before
// its first use.
//
// A rank is one of the workers of a backend, each with its own cache. An entry maps a key, made of a backend and the hash of a prefix, to
// a bit mask of the ranks that have computed that prefix.
//
// A node sends its entries with the next flush. The peer that gives a new node the block map also gives it the
// latest entries. Nothing is repaired: a lost frame costs a conversation its rank once.
type Ranks struct {
	session.Ranks
	host *cluster.Host

	mu        sync.Mutex
	pending   []session.RankEntry
	snapshots map[*cluster.Peer][]session.RankEntry // what is still to send to each linked peer
}

const (
	// rankEntriesPerFrame keeps a frame below 16 KiB.
	rankEntriesPerFrame = 800
	// maxPendingRankEntries bounds those that wait for a flush; further ones are not sent.
	maxPendingRankEntries = 1 << 16
	// maxRankSnapshot bounds the entries that a new node gets, rankFramesPerTick frames at a time.
	maxRankSnapshot   = 1 << 18
	rankFramesPerTick = 16
)

// NewRanks returns an empty table.
func NewRanks() *Ranks { return &Ranks{snapshots: map[*cluster.Peer][]session.RankEntry{}} }

// Register implements [cluster.Service].
func (s *Ranks) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	return cluster.Hooks{
		Kinds: []byte{wire.Ranks}, Handle: s.handle, Flush: s.flush,
		BeforeSnapshot: s.startSnapshot, Tick: s.continueSnapshots, LinkDown: s.dropSnapshot,
	}
}

// Record stores entries here and at all peers. It does not keep entries.
func (s *Ranks) Record(entries []session.RankEntry) {
	s.Ranks.Record(entries)
	if len(s.host.Peers()) == 0 {
		return
	}
	s.mu.Lock()
	if len(s.pending) < maxPendingRankEntries {
		s.pending = append(s.pending, entries...)
	}
	s.mu.Unlock()
	s.host.ScheduleFlush()
}

func (s *Ranks) flush() func(*cluster.Peer) {
	s.mu.Lock()
	pending := s.pending
	s.pending = nil
	s.mu.Unlock()
	if len(pending) == 0 {
		return nil
	}
	var frames [][]byte
	for entries := range slices.Chunk(pending, rankEntriesPerFrame) {
		frames = append(frames, encodeRanks(entries))
	}
	return func(to *cluster.Peer) {
		if !s.host.SharesLocations(to) {
			return
		}
		for _, frame := range frames {
			to.Send(link.Bulk, wire.Ranks, frame)
		}
	}
}

func encodeRanks(entries []session.RankEntry) (frame []byte) {
	for _, e := range entries {
		frame = wire.AppendRankEntry(frame, e)
	}
	return frame
}

func (s *Ranks) handle(from *cluster.Peer, kind byte, body []byte) {
	var entries []session.RankEntry
	r := wire.NewReader(body)
	for r.Rest() > 0 && !r.Bad() {
		entries = append(entries, r.RankEntry())
	}
	if r.Bad() {
		from.Malformed(kind)
		return
	}
	s.Ranks.Record(entries)
}

func (s *Ranks) startSnapshot(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.host.SharesLocations(to) && s.snapshots[to] == nil {
		s.sendSnapshot(to, s.Recent(maxRankSnapshot))
	}
}

func (s *Ranks) continueSnapshots(uint64, time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for to, rest := range s.snapshots {
		s.sendSnapshot(to, rest)
	}
}

// sendSnapshot sends the next frames of a snapshot, and keeps what is left of it. The caller holds s.mu.
func (s *Ranks) sendSnapshot(to *cluster.Peer, rest []session.RankEntry) {
	for range rankFramesPerTick {
		n := min(len(rest), rankEntriesPerFrame)
		if n == 0 || !to.Send(link.Bulk, wire.Ranks, encodeRanks(rest[:n])) {
			break
		}
		rest = rest[n:]
	}
	if len(rest) == 0 || !s.host.SharesLocations(to) {
		delete(s.snapshots, to)
		return
	}
	s.snapshots[to] = rest
}

func (s *Ranks) dropSnapshot(to *cluster.Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.snapshots, to)
}
