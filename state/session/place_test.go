package session

import (
	"testing"

	"pgregory.net/rapid"
)

// promptOf returns a place whose prompt starts with shared blocks of a common text, followed by own
// blocks of a different text.
func promptOf(id uint64, shared, own int) Place {
	const blockSize = 512
	chain := make([]uint64, shared+own)
	for i := range chain {
		chain[i] = uint64(i)
		if i >= shared {
			chain[i] += id << 16
		}
	}
	bytes := int64(len(chain) * blockSize)
	return Place{ID: id, Stage: Running, Landmarks: LandmarksOf(chain, blockSize), PromptBytes: bytes, Bytes: bytes}
}

func TestCacheCountsASharedPrefixOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		shared := rapid.IntRange(8, 2000).Draw(t, "shared blocks")
		var table Places
		var places []Place
		var prompts int64
		for i, own := range rapid.SliceOfN(rapid.IntRange(0, 2000), 2, 5).Draw(t, "own blocks") {
			p := promptOf(uint64(i+1), shared, own)
			table.Record(p)
			places = append(places, p)
			prompts += p.PromptBytes
		}
		found, want := table.SharedBytes(&places[0], nil, 0), int64(shared*512)
		if found > want || found < want*8/9 || table.SharedBytes(&places[0], &Cache{Backend: 1}, 0) != 0 {
			t.Fatalf("%d of %d bytes count as shared, or another cache has some", found, want)
		}
		if got := table.Usages(nil, []Cache{{}}, 0)[0].Bytes; got != prompts-int64(len(places)-1)*found {
			t.Fatalf("prompts of %d bytes take %d, with %d shared", prompts, got, found)
		}
		for _, p := range places {
			p.Stage = Ended
			table.Record(p)
		}
		if c := table.placesOf(Cache{}); c.Bytes != 0 || len(c.prompts.prompts) != 0 {
			t.Fatalf("%d bytes and %d landmarks are left", c.Bytes, len(c.prompts.prompts))
		}
	})
}

func TestPeersLaterRecordKeepsTheGenerationOfItsTurn(t *testing.T) {
	var table Places
	table.RecordFrom("peer", Place{ID: 1, Session: 1, Stage: Running, Generation: 1})
	table.RecordFrom("peer", Place{ID: 1, Session: 1, Stage: Paused, Generation: 2, Keep: 1})
	if p, _ := table.Resident(1, 0); p.Generation != 1 {
		t.Errorf("a turn that began before a flush has the generation %d", p.Generation)
	}
}
