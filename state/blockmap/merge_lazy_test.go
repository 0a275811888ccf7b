package blockmap

import (
	"testing"
	"time"
)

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
