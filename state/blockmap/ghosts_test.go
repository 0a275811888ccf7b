package blockmap

import (
	"slices"
	"testing"
	"time"
)

func TestGhostsRecordWhatBecameOfDroppedBlocks(t *testing.T) {
	const backend, blocks, mirror = 3, 40, 400
	expire := func(m *Map) { m.RemoveExpired(2*time.Minute, 1000) }
	fill := func(m *Map, n int) { learn(m, backend, random(seeded(), blocks+n)[blocks:], 2*time.Minute) }
	for name, c := range map[string]struct {
		happen func(*Map)
		want   Fate
	}{
		"the mirror evicts":              {func(m *Map) { fill(m, mirror) }, Evicted},
		"the backend restarts":           {func(m *Map) { m.Void(backend); expire(m) }, Lost},
		"a restart, before the vacuum":   {func(m *Map) { m.Void(backend) }, Lost},
		"they expire":                    {func(m *Map) { expire(m); fill(m, mirror/2) }, Unused},
		"they expire, then it fills":     {func(m *Map) { expire(m); fill(m, mirror) }, Evicted},
		"they expire, then a restart":    {func(m *Map) { expire(m); m.Void(backend) }, Lost},
		"it evicts, then a restart":      {func(m *Map) { fill(m, mirror); m.Void(backend) }, Evicted},
		"they expire in an unknown size": {func(m *Map) { m.SetMirror(backend, 0); expire(m) }, Evicted},
	} {
		m, chain := testMap(t, time.Minute), random(seeded(), blocks)
		m.SetMirror(backend, mirror)
		learn(m, backend, chain, 0)
		c.happen(m)
		got := m.Recall(append(chain, 1, 2, 3), 0, backend)
		var want Ghosts
		want.Deepest[c.want] = Recalled{Blocks: blocks, Backend: backend, Depth: got.Deepest[c.want].Depth}
		if c.want == Unused {
			want.UnusedOnOwn = blocks
		}
		if got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestBlockLeavesNoGhostWhileAnotherBackendHoldsIt(t *testing.T) {
	m, chain := testMap(t, time.Minute), random(seeded(), 10)
	learn(m, 1, chain, 0)
	learn(m, 2, chain[:4], 0)
	m.Void(1)
	m.RemoveExpired(0, 1000)
	if shared, all := m.Recall(chain[:4], 0, 1), m.Recall(chain, 0, 1); shared != (Ghosts{}) || all.Deepest[Lost].Blocks != 10 {
		t.Errorf("the shared blocks have %+v, and all have %+v", shared, all)
	}
}

// dropAll expires every block.
func dropAll(m *Map) { m.RemoveExpired(time.Hour, 1<<20) }

func TestLongChainLeavesFewGhosts(t *testing.T) {
	m := testMap(t, time.Minute)
	learn(m, 1, random(seeded(), 800), 0)
	dropAll(m)
	if left := len(slices.DeleteFunc(m.ghosts, func(g ghost) bool { return g == 0 })); left > 82 {
		t.Errorf("800 blocks have left %d ghosts", left)
	}
}

func TestRecallIsExactWhereAChainEndedOrBranched(t *testing.T) {
	chain := random(seeded(), 300)
	leaving := func(blocks int, own uint64) []uint64 { return append(chain[:blocks:blocks], own, own+1) }
	m := testMap(t, time.Minute)
	learn(m, 1, chain, 0)
	learn(m, 1, chain[:203], 0)
	learn(m, 1, leaving(133, 1), 0)
	dropAll(m)
	for blocks, want := range map[int]int{300: 300, 203: 203, 133: 133, 15: 15, 17: 16, 71: 64, 255: 240} {
		if got := m.Recall(leaving(blocks, 5), 0, 1).Deepest[Evicted].Blocks; got != want {
			t.Errorf("%d shared blocks are recalled as %d, want %d", blocks, got, want)
		}
	}
}

func TestGhostOfAnEarlierTurnDoesNotOutliveALaterOne(t *testing.T) {
	m, chain := testMap(t, time.Minute), random(seeded(), 150)
	learn(m, 1, chain[:133], 0)
	m.Void(1)
	m.RemoveExpired(0, 1000)
	learn(m, 2, chain, 0)
	dropAll(m)
	if got := m.Recall(chain, 0, 2).Deepest; got[Evicted].Blocks != 150 || got[Lost].Blocks != 0 {
		t.Errorf("got %+v", got)
	}
}

func TestFewSurvivingGhostsProveMostOfALongPrompt(t *testing.T) {
	m, r := testMap(t, time.Minute), seeded()
	m.SetMirror(1, 2000)
	chain := random(r, 1000)
	learn(m, 1, chain, 0)
	for range m.ghostCount / 100 { // two of five ghosts survive
		learn(m, 1, random(r, 1000), 0)
	}
	if got := m.Recall(chain, 0, 1).Deepest[Evicted].Blocks; got < 950 || len(m.ghosts)*ghostBytes > int(m.maxBytes)/bytesPerGhostByte {
		t.Errorf("%d of 1000 blocks are recalled, from %d places", got, len(m.ghosts))
	}
	if got := m.Recall(random(r, 1000), 0, 1); got != (Ghosts{}) {
		t.Errorf("a new prompt has %+v", got)
	}
	if bytes := ghostCount(MaxBytes) * ghostBytes; bytes != maxGhostBytes {
		t.Errorf("the largest map has %d bytes of ghosts", bytes)
	}
}
