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
	a.run(cluster.BeatEvery)
	wantRankEntries(t, b, entries)
}

func TestRanksGoWithASnapshot(t *testing.T) {
	a, b := newPlacesNodes(t)
	entries := rankEntries(3 * rankFramesPerTick * rankEntriesPerFrame)
	a.ranks.Ranks.Record(entries)
	a.ranks.startSnapshot(a.ranks.host.Peers()[0])
	a.run(time.Second)
	wantRankEntries(t, b, entries)
	if len(a.ranks.snapshots) != 0 {
		t.Error("a complete snapshot is kept")
	}
}

func TestCutFrameOfRanksIsDropped(t *testing.T) {
	_, b := newPlacesNodes(t)
	frame := encodeRanks(rankEntries(3))
	b.core.Deliver("a", wire.Ranks, frame[:len(frame)-1])
	if got := b.ranks.Recent(3); got != nil {
		t.Errorf("recorded %v", got)
	}
}
