package blockmap

import (
	"testing"
	"time"
)

func TestDepthCountsTheBlocksUsedSince(t *testing.T) {
	const prompts, blocks = 200, 20
	m, r := testMap(t, MaxTTL), seeded()
	chains, usedAt := make([][]uint64, prompts), make([]time.Duration, prompts)
	for i := range chains {
		chains[i] = random(r, blocks)
	}
	now := time.Duration(0)
	for range 20_000 { // for 70 days, in which deadlines wrap around
		now += time.Duration(r.ExpFloat64() * float64(5*time.Minute))
		i := int(r.ExpFloat64()*60) % prompts
		if usedAt[i] > 0 {
			want := 0
			for _, at := range usedAt {
				if at >= usedAt[i] && at > now-MaxTTL {
					want += blocks
				}
			}
			if got := m.Depth(1, usedAt[i]); max(got-want, want-got) > m.Held(1)/8+blocks {
				t.Fatalf("at %v the depth is %d of %d, want %d", now, got, m.Held(1), want)
			}
		}
		learn(m, 1, chains[i], now)
		usedAt[i] = now
		m.RemoveExpired(now, prompts*blocks)
	}
	if got := m.Depth(2, 0); got != 0 {
		t.Errorf("an unknown backend has the depth %d", got)
	}
}

func TestGhostKeepsItsDepthWhenTheMirrorGrows(t *testing.T) {
	const blocks = 40
	m, r := testMap(t, time.Hour), seeded()
	m.SetMirror(1, 400)
	chain := random(r, blocks)
	learn(m, 1, chain, 0)
	for i := range 25 {
		if i == 15 {
			m.SetMirror(1, 4000)
		}
		learn(m, 1, random(r, blocks), time.Second)
	}
	const want = 26 * blocks
	if got := m.Recall(chain, 0, 1).Deepest[Evicted]; got.Depth < want || got.Depth >= want+addedUnit {
		t.Errorf("got %+v, want the depth %d", got, want)
	}
}
