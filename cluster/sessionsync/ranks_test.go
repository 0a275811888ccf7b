package sessionsync

import (
	"testing"
	"time"

	"kvca/cluster"
	"kvca/cluster/wire"
	"kvca/state/session"
)

func rankEntries(n int) (entries []session.RankEntry) {
	for key := range uint64(n) {
		entries = append(entries, session.RankEntry{Key: key, Holders: 1 << (key % session.RanksPerEntry)})
	}
	return entries
}

func wantRankEntries(t *testing.T, n *placesNode, entries []session.RankEntry) {
	t.Helper()
	for _, e := range entries {
		if got := n.ranks.Holders(e.Key); got != e.Holders {
			t.Fatalf("holders of %d: %b, want %b", e.Key, got, e.Holders)
		}
	}
}

func TestPeerGetsTheRanksOfPrefixes(t *testing.T) {
	a, b := newPlacesNodes(t)
	entries := rankEntries(3 * rankEntriesPerFrame)
	a.ranks.Record(entries)
	a.run(cluster.TickInterval)
	wantRankEntries(t, b, entries)
}

func TestSnapshotIncludesTheRanks(t *testing.T) {
	a, b := newPlacesNodes(t)
	entries := rankEntries(3 * rankFramesPerTick * rankEntriesPerFrame)
	a.ranks.Ranks.Record(entries)
	a.ranks.sender.StartSnapshot(a.ranks.host.Peers()[0])
	a.run(time.Second)
	wantRankEntries(t, b, entries)

	// A complete snapshot does not block the next one.
	more := rankEntries(len(entries) + 1)
	a.ranks.Ranks.Record(more)
	a.ranks.sender.StartSnapshot(a.ranks.host.Peers()[0])
	a.run(time.Second)
	wantRankEntries(t, b, more)
}

func TestTruncatedFrameOfRanksIsDropped(t *testing.T) {
	_, b := newPlacesNodes(t)
	frame := b.ranks.sender.Frames(rankEntries(3))[0]
	b.core.Deliver("a", wire.Ranks, frame[:len(frame)-1])
	if got := b.ranks.Recent(3); got != nil {
		t.Errorf("recorded %v", got)
	}
}
