package blockmap

import (
	"testing"
	"time"

	"kvca/state/ring"
)

func dayLongMap(t *testing.T) *Map {
	m, err := New(Config{MaxBytes: MinBytes, TTL: 24 * time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// distinctChain returns a chain of the given length, which shares no block with the chain for any
// other number.
func distinctChain(number, blocks int) []uint64 {
	chain := make([]uint64, blocks)
	for i := range chain {
		chain[i] = ring.Mix(uint64(number*blocks + i + 1))
	}
	return chain
}

func TestMapIsFullOnlyWhileItEvictsRecentLocations(t *testing.T) {
	const prompts = 100 // twice what the map holds
	for pause, want := range map[time.Duration]bool{time.Second: true, time.Minute: false} {
		m := dayLongMap(t)
		for i := range prompts {
			m.Learn(1, 0, distinctChain(i, 2*m.capacity()/prompts), time.Duration(i)*pause)
		}
		if s := m.Stats(); s.Full != want || (s.Evicted > 0) != want || s.Evicted+s.Expired == 0 {
			t.Errorf("with a prompt every %v: %+v", pause, s)
		}
		m.RemoveExpired(prompts*pause+RecentIdle, 1)
		if m.Stats().Full {
			t.Errorf("with a prompt every %v, the map is full long after the last", pause)
		}
	}
}

func TestForgetUnusedSinceKeepsNewerLocationsAndRefusesRepairs(t *testing.T) {
	const blocks, now = 200, 3 * time.Hour
	m := dayLongMap(t)
	m.SetMirror(1, 10*blocks)
	old, newer, other := distinctChain(0, blocks), distinctChain(1, blocks), distinctChain(2, blocks)
	m.Learn(1, 0, old, time.Hour)
	m.Learn(2, 0, other, time.Hour)
	m.Learn(1, 0, newer, 2*time.Hour)
	m.ForgetUnusedSince(1, time.Hour)
	if m.Held(1) != blocks || m.Held(2) != blocks || m.Recall(old, 0, 1).Deepest[Lost].Blocks != blocks {
		t.Errorf("the backends hold %d and %d blocks, and the map recalls %+v", m.Held(1), m.Held(2), m.Recall(old, 0, 1))
	}
	if added := m.Merge(1, 0, Run{Hashes: old, Idle: now - time.Hour}, false, now); added != 0 {
		t.Errorf("a repair has brought back %d blocks", added)
	}
	if added := m.Merge(1, 0, Run{Hashes: old}, true, now); added != blocks {
		t.Errorf("a new use at a peer has added %d blocks", added)
	}
}
