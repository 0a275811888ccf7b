package blockmap

import (
	"errors"
	"slices"
	"testing"
	"time"

	"kvca/state"
)

func TestLearnReportsNewLocations(t *testing.T) {
	m := testMap(t, 100*tick)
	chain := random(seeded(), 200)
	for _, c := range []struct {
		name  string
		gen   uint64
		chain []uint64
		at    time.Duration
		want  LearnResult
	}{
		{"all", 0, chain[:90], 0, LearnResult{Added: 90, First: 0, Len: 90, OK: true}},
		{"a suffix", 0, chain[:150], 10 * tick, LearnResult{Added: 60, First: 90, Len: 150, OK: true}},
		{"nothing", 0, chain[:150], 30 * tick, LearnResult{First: 150, Len: 150, Idle: 20 * tick, OK: true}},
		{"a prefix", 0, chain[:80], 60 * tick, LearnResult{First: 80, Len: 80, Idle: 30 * tick, OK: true}},
		{"an expired suffix", 0, chain[:150], 140 * tick, LearnResult{Added: 70, First: 80, Len: 150, OK: true}},
		{"an empty chain", 0, nil, 140 * tick, LearnResult{OK: true}},
		{"another generation", 1, chain, 140 * tick, LearnResult{}},
		{"an empty chain of another generation", 1, nil, 140 * tick, LearnResult{}},
	} {
		if got := m.Learn(1, c.gen, c.chain, c.at); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
	m.SetMirror(1, 160)
	if got := m.Learn(1, 0, chain, 141*tick); got.First != 150 || got.Len != 160 || got.Added < 10 || !got.OK {
		t.Errorf("a chain beyond the mirror: got %+v", got)
	}
	ensure(t, m)
}

func TestForgetDropsTheRestOfAChain(t *testing.T) {
	m := testMap(t, time.Minute)
	chain := random(seeded(), 700)
	learn(m, 1, chain, 0)
	learn(m, 2, chain, 0)
	m.Forget(1, chain, 100)
	if w := walk(m, chain, 0); w.Matched(1) != 100 || w.Matched(2) != 700 {
		t.Errorf("matched %d and %d, want 100 and 700", w.Matched(1), w.Matched(2))
	}
	m.Forget(2, chain, 0)
	if w := walk(m, chain, 0); w.Divergence != 100 {
		t.Errorf("diverges at %d, want 100", w.Divergence)
	}
	m.Forget(3, chain, 0)
	m.Forget(1, chain, 9999)
	m.Forget(1, chain, -1)
	if s := m.Stats(); s.Locations != 0 || s.Blocks != 0 {
		t.Errorf("left are %+v", s)
	}
	ensure(t, m)
}

// Forget may remove a prefix while a branch below it stays. The other backends that hold the prefix
// must still be found.
func TestForgottenPrefixDoesNotHideItsOtherHolders(t *testing.T) {
	m := testMap(t, time.Minute)
	learn(m, 1, []uint64{1, 2}, 0)
	learn(m, 3, []uint64{1}, 0)
	m.Forget(1, []uint64{1, 9}, 0)
	if w := walk(m, []uint64{1, 2}, 0); w.Matched(3) != 1 {
		t.Errorf("matched %d, want 1", w.Matched(3))
	}
	m.Forget(3, []uint64{1}, 0) // now 2 has no parent
	learn(m, 3, []uint64{1}, 0) // this creates a new entry for block 1
	learn(m, 4, []uint64{1, 5}, 0)
	learn(m, 1, []uint64{1, 2}, 0)
	m.Forget(1, []uint64{1}, 0)
	m.Forget(4, []uint64{1}, 0)
	if w := walk(m, []uint64{1, 2}, 0); w.Matched(3) != 1 {
		t.Errorf("matched %d, want 1", w.Matched(3))
	}
	ensure(t, m)
}

func TestLongChainsAreLearnedAndForgottenWhole(t *testing.T) {
	m := testMap(t, time.Minute)
	chain := random(seeded(), 5000)
	if n := learn(m, 1, chain, 0); n != 5000 {
		t.Fatalf("added %d", n)
	}
	w := walk(m, append(slices.Clone(chain), 1), 0)
	if w.Divergence != 5000 || w.Matched(1) != 5000 || w.Fan[0] != 1 {
		t.Fatalf("diverges at %d", w.Divergence)
	}
	if err := eachEntry(m, func(i uint32, e *entry) error {
		if e.hash() != chain[0] && m.parent(e) == 0 {
			return errors.New("a block has no parent")
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	m.SetMirror(1, 3000)
	if w := walk(m, chain, 0); w.Matched(1) != 3000 {
		t.Fatalf("matched %d after shrinking, want 3000", w.Matched(1))
	}
	ensure(t, m)
}

func TestChainThatRepeatsABlockBreaksNothing(t *testing.T) {
	m := testMap(t, 10*tick)
	chain := []uint64{1, 1, 2, 1, 0, 2, 0}
	learn(m, 1, chain, 0)
	learn(m, 2, chain, 0)
	for _, extend := range []bool{true, false} {
		for s := range state.BackendNumber(4) {
			merge(m, s, Run{Parent: 2, Hashes: chain, Idle: tick}, extend, 0)
			merge(m, s, Run{Parent: 1, Hashes: []uint64{2, 5, 5, 2}}, extend, 0)
			ensure(t, m)
		}
	}
	if !m.Expect(1, chain) {
		t.Fatal("not recorded")
	}
	if w := walk(m, chain, 0); w.Divergence != len(chain) || len(w.Replicas) != 4 || len(w.Holders()) != 4 {
		t.Errorf("got %+v", w)
	}
	ensure(t, m)
	m.Forget(1, chain, 2)
	m.Unexpect(1, chain)
	ensure(t, m)
	m.RemoveExpired(10*tick, 100)
	if s := m.Stats(); s.Bytes != 0 {
		t.Errorf("left are %+v", s)
	}
	ensure(t, m)
}
