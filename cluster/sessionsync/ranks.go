package sessionsync

import (
	"time"

	"kvca/cluster"
	"kvca/cluster/tablesync"
	"kvca/cluster/wire"
	"kvca/state/session"
)

// Ranks is a table of data-parallel ranks that shares what it records. Register it with the cluster
// before its first use.
//
// A rank is one of the workers of a backend, each with its own cache. An entry maps a key, made of
// a backend and the hash of a prefix, to a bit mask of the ranks that have computed that prefix.
//
// A node sends its entries with the next flush. The peer that gives a new node the block map also
// gives it the latest entries. Nothing is repaired: a lost frame costs a conversation its rank
// once.
type Ranks struct {
	session.Ranks
	host   *cluster.Host
	sender *tablesync.Sender[session.RankEntry]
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
func NewRanks() *Ranks { return new(Ranks) }

// Register implements [cluster.Service].
func (s *Ranks) Register(host *cluster.Host) cluster.Hooks {
	s.host = host
	s.sender = tablesync.NewSender(host, tablesync.Config[session.RankEntry]{
		Kind: wire.Ranks, Append: appendRankEntry, EntriesPerFrame: rankEntriesPerFrame, MaxPending: maxPendingRankEntries,
		Snapshot:              func() []session.RankEntry { return s.Recent(maxRankSnapshot) },
		SnapshotFramesPerTick: rankFramesPerTick,
	})
	return cluster.Hooks{
		Kinds: []byte{wire.Ranks}, Handle: s.handle, Flush: s.flush,
		BeforeSnapshot: s.sender.StartSnapshot, Tick: s.sender.ContinueSnapshots, LinkDown: s.sender.DropSnapshot,
	}
}

// Record stores entries here and at all peers. It does not keep entries.
func (s *Ranks) Record(entries []session.RankEntry) {
	s.Ranks.Record(entries)
	s.sender.Queue(entries...)
}

func (s *Ranks) flush() func(*cluster.Peer) {
	frames := s.sender.TakeFrames()
	if len(frames) == 0 {
		return nil
	}
	return func(to *cluster.Peer) {
		if s.host.SharesLocations(to) {
			s.sender.Send(to, frames)
		}
	}
}

func appendRankEntry(frame []byte, e session.RankEntry, _ time.Duration) []byte {
	return wire.AppendRankEntry(frame, e)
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
