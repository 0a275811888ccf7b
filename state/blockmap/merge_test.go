package blockmap

import (
	"slices"
	"testing"
	"time"

	"kvca/state"
)

func merge(m *Map, s state.BackendNumber, r Run, extend bool, now time.Duration) int {
	return m.Merge(s, m.Generation(s), r, extend, now)
}

func TestMergedDeltaRefreshesItsAncestors(t *testing.T) {
	m := testMap(t, 100*tick)
	chain := random(seeded(), 300)
	learn(m, 1, chain, 0)
	learn(m, 2, chain[:10], 0)
	if n := merge(m, 1, Run{Parent: chain[198], Hashes: chain[199:200], Idle: 5 * tick}, true, 60*tick); n != 0 {
		t.Errorf("a refresh added %d", n)
	}
	ensure(t, m)
	if w := walk(m, chain, 154*tick); w.Matched(1) != 200 || w.Matched(2) != 0 {
		t.Errorf("matched %d and %d, want 200 and 0", w.Matched(1), w.Matched(2))
	}
	if w := walk(m, chain, 155*tick); w.Divergence != 0 {
		t.Errorf("diverges at %d after the end", w.Divergence)
	}
}

func TestMergedRepairRefreshesNothing(t *testing.T) {
	m := testMap(t, 100*tick)
	chain := random(seeded(), 300)
	learn(m, 1, chain[:200], 0)
	if n := merge(m, 1, Run{Parent: chain[99], Hashes: chain[100:]}, false, 50*tick); n != 100 {
		t.Errorf("added %d, want 100", n)
	}
	ensure(t, m)
	if w := walk(m, chain, 99*tick); w.Matched(1) != 300 {
		t.Errorf("matched %d, want 300", w.Matched(1))
	}
	if n, _ := m.RemoveExpired(100*tick, 1000); n != 300 {
		t.Errorf("%d have ended, want all 300: none outlives its parent", n)
	}
}

func TestMergeOfAnotherGenerationDoesNothing(t *testing.T) {
	m := testMap(t, time.Minute)
	for _, extend := range []bool{true, false} {
		if n := m.Merge(1, 1, Run{Hashes: []uint64{1, 2}}, extend, 0); n != 0 || m.Stats().Locations != 0 {
			t.Errorf("added %d, left %+v", n, m.Stats())
		}
	}
}

func TestMergeOfARunThatExpiredInTransitDoesNothing(t *testing.T) {
	m := testMap(t, 100*tick)
	for _, extend := range []bool{true, false} {
		r := Run{Hashes: []uint64{1, 2}, Idle: 99*tick + 1}
		if n := merge(m, 1, r, extend, 0); n != 0 || m.Stats().Locations != 0 {
			t.Errorf("added %d, left %+v", n, m.Stats())
		}
		r.Idle = 99 * tick
		if n := merge(m, 1, r, extend, 0); n != 2 {
			t.Errorf("added %d of what has a tick left", n)
		}
		m.Void(1)
		m.RemoveExpired(0, 10)
	}
}

func TestBlocksBeforeTheirParentsAreAdoptedLater(t *testing.T) {
	m := testMap(t, time.Minute)
	chain := random(seeded(), 9)
	for _, extend := range []bool{true, false} {
		merge(m, 1, Run{Parent: chain[5], Hashes: chain[6:]}, extend, 0)
		merge(m, 1, Run{Parent: chain[2], Hashes: chain[3:6]}, extend, 0)
		ensure(t, m)
		if w := walk(m, chain, 0); w.Divergence != 0 {
			t.Errorf("diverges at %d without a root", w.Divergence)
		}
		merge(m, 1, Run{Hashes: chain[:3]}, extend, 0)
		if w := walk(m, chain, 0); w.Matched(1) != 9 {
			t.Errorf("matched %d, want 9", w.Matched(1))
		}
		learn(m, 1, chain, 0)
		merge(m, 2, Run{Hashes: []uint64{chain[0], chain[1], 7}}, extend, 0)
		if w := walk(m, chain, 0); !slices.Equal(w.Fan, []uint32{2, 2, 1, 1, 1, 1, 1, 1, 1}) {
			t.Errorf("fan-out is %v", w.Fan)
		}
		ensure(t, m)
		m.Void(1)
		m.Void(2)
		m.RemoveExpired(0, 100)
	}
}

func TestRepairOfAFullMapKeepsTheMostRecent(t *testing.T) {
	m := newMap(Config{MaxBytes: MinBytes, TTL: time.Minute}, 1001, MinBytes/8)
	r, now := seeded(), 20*time.Second
	learn(m, 1, random(r, 800), 10*time.Second)
	if n := merge(m, 2, Run{Hashes: random(r, 300), Idle: 15 * time.Second}, false, now); n != 200 || m.Stats().Evicted != 0 {
		t.Errorf("added %d older ones and evicted %d, want 200 and none", n, m.Stats().Evicted)
	}
	if n := merge(m, 3, Run{Hashes: random(r, 300)}, false, now); n != 300 || m.Held(2) != 0 || m.Held(1) != 700 {
		t.Errorf("added %d newer ones, and kept %d old and %d older ones; want 300, 700 and 0", n, m.Held(1), m.Held(2))
	}
	if n := merge(m, 1, Run{Hashes: random(r, 300)}, true, now); n != 300 {
		t.Errorf("the delta added %d, want all", n)
	}
	ensure(t, m)
}

func TestRepairAddsNothingThatAFullMirrorWouldEvict(t *testing.T) {
	m := testMap(t, time.Minute)
	r := seeded()
	m.SetMirror(1, 50)
	learn(m, 1, random(r, 50), 10*tick)
	for idle, want := range map[time.Duration]int{2 * tick: 0, tick: 0, 0: 3} {
		if n := merge(m, 1, Run{Hashes: random(r, 3), Idle: idle}, false, 11*tick); n != want || m.Held(1) != 50 {
			t.Errorf("added %d of what is idle for %v, want %d, %d are held", n, idle, want, m.Held(1))
		}
	}
	ensure(t, m)
}

// A repair that finds no position within its steps must not put new blocks among the oldest, nor
// old ones after the prefix that all conversations share.
func TestRepairFarFromBothEndsGoesToTheCloserOne(t *testing.T) {
	for _, shared := range []bool{false, true} {
		m, r := testMap(t, time.Hour), seeded()
		prefix := random(r, 1)
		for minute := range 10 {
			learn(m, 1, append(prefix, random(r, 200)...), time.Duration(minute)*time.Minute)
		}
		now := 9 * time.Minute
		recent, old := Run{Hashes: random(r, 10), Idle: 90 * time.Second}, Run{Hashes: random(r, 10), Idle: 450 * time.Second}
		if shared {
			recent.Parent, old.Parent = prefix[0], prefix[0]
		}
		merge(m, 1, recent, false, now)
		merge(m, 1, old, false, now)
		m.SetMirror(1, 1000)
		ensure(t, m)
		if hasRecent, hasOld := m.lookup(recent.Hashes[9]) != 0, m.lookup(old.Hashes[0]) != 0; !hasRecent || hasOld {
			t.Errorf("shared prefix %v: the newer half has the recent run: %v, and the old one: %v", shared, hasRecent, hasOld)
		}
	}
}

func TestMergeLazilyRefreshesRarelyAndKeepsChainAlive(t *testing.T) {
	const ttl, turns, start = 320 * time.Second, 700, 64
	m := testMap(t, ttl)
	chain := random(seeded(), start+turns)
	learn(m, 1, random(seeded(), 2000)[1999:], 0)
	learn(m, 1, chain[:start], 0)
	refreshes := 0
	for turn := range turns {
		now, n := time.Duration(turn+1)*time.Second, start+turn
		m.MergeLazily(1, 0, Run{Parent: chain[n-1], Hashes: chain[n : n+1]}, now)
		w := walk(m, chain, now)
		if w.Matched(1) != n+1 || w.Idle > ttl/lazyShare {
			t.Fatalf("turn %d: %d of %d blocks match, idle for %v", turn, w.Matched(1), n+1, w.Idle)
		}
		if walk(m, chain[:1], now).Idle == 0 {
			refreshes++
		}
	}
	if refreshes > turns/8 {
		t.Errorf("%d of %d turns refreshed the root, want about a tenth", refreshes, turns)
	}
	ensure(t, m)
}

func TestMergeLazilyRefreshesWhatFullMirrorWouldEvict(t *testing.T) {
	m := testMap(t, time.Hour)
	rng := seeded()
	chain := random(rng, 110)
	m.SetMirror(1, 200)
	learn(m, 1, chain[:100], 0)
	learn(m, 1, random(rng, 100), time.Second)
	m.MergeLazily(1, 0, Run{Parent: chain[99], Hashes: chain[100:]}, 2*time.Second)
	if got := walk(m, chain, 2*time.Second).Idle; got != 0 {
		t.Errorf("the chain is idle for %v after its turn, want 0", got)
	}
	ensure(t, m)
}

func TestLazyMergeRefreshesWhenBurstFollowsQuietSpell(t *testing.T) {
	const burst = 30 * time.Minute
	m, r := testMap(t, time.Hour), seeded()
	m.SetMirror(1, 4000)
	learn(m, 1, random(r, 4000), 0)
	chain := random(r, 101)
	learn(m, 1, chain[:100], burst)
	learn(m, 1, random(r, 2000), burst+time.Second)
	m.MergeLazily(1, 0, Run{Parent: chain[99], Hashes: chain[100:]}, burst+2*time.Second)
	learn(m, 1, random(r, 3000), burst+3*time.Second)
	if got := walk(m, chain, burst+3*time.Second).Matched(1); got != len(chain) {
		t.Errorf("%d of %d blocks outlast older ones", got, len(chain))
	}
}
