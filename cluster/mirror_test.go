package cluster

import (
	"fmt"
	"math"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state/blockmap"
)

// heldSet returns the blocks that a node believes to be cached on a backend.
func (n *testNode) heldSet(b int) map[uint64]bool {
	set := make(map[uint64]bool)
	var cursor blockmap.Cursor
	s := n.fleet.number(backendID(b))
	for done := false; !done; {
		done = n.m.Page(&cursor, s, nil, math.MaxInt64, n.c.cfg.Now(), 512, func(_, hash uint64, _ time.Duration) { set[hash] = true })
	}
	return set
}

// When caches are full, every node evicts by its own view of recency. The nodes still agree on
// nearly all blocks of a backend, and don't restore blocks that others have evicted.
func TestNodesAgreeOnWhatAFullCacheHolds(t *testing.T) {
	longtest.SkipIfShort(t)
	inBubble(t, 70, func(w *world) {
		w.start(3, 2, nil)
		w.Eventually("together", 5*time.Second, w.together)
		const mirror = 2000
		for _, n := range w.Nodes {
			for b := range 2 {
				n.m.SetMirror(n.fleet.number(backendID(b)), mirror)
			}
		}
		// There are 400 conversations of 20 blocks, of which 100 fit. Some of them return.
		for range 3000 {
			talk := w.rng.IntN(400)
			if w.chance(70) {
				talk = w.rng.IntN(60) // the busy ones
			}
			w.Nodes[w.rng.IntN(3)].learn(talk%2, path(uint64(1000+talk), 20))
			time.Sleep(time.Duration(w.rng.IntN(100)) * time.Millisecond)
		}
		time.Sleep(100 * time.Millisecond)
		for b := range 2 {
			first := w.Nodes[0].heldSet(b)
			for _, n := range w.Nodes[1:] {
				other, common := n.heldSet(b), 0
				for h := range other {
					if first[h] {
						common++
					}
				}
				if share := float64(common) / mirror; share < 0.95 {
					t.Errorf("n0 and %s agree on %.3f of what %s holds (%d and %d locations)", n.Name, share, backendID(b), len(first), len(other))
				} else {
					t.Logf("n0 and %s agree on %.3f of what %s holds", n.Name, share, backendID(b))
				}
			}
		}
		time.Sleep(30 * time.Second)
		before := make([]uint64, 3)
		for i, n := range w.Nodes {
			before[i] = uint64(valueOf(n.c.metrics.repaired))
		}
		time.Sleep(2 * time.Minute)
		for i, n := range w.Nodes {
			if got := uint64(valueOf(n.c.metrics.repaired)) - before[i]; got > 50 {
				t.Errorf("at rest %s took over %d locations in two minutes: what one evicts another brings back", n.Name, got)
			}
		}
	})
}

func (w *world) chance(percent int) bool { return w.rng.IntN(100) < percent }

func TestFullMapsGetTheRecentBlocks(t *testing.T) {
	longtest.SkipIfShort(t)
	const backends = 16
	inBubble(t, 71, func(w *world) {
		w.start(2, backends, nil)
		first, second := w.Nodes[0], w.Nodes[1]
		second.kill()
		for i := 0; first.m.Stats().Evicted == 0; i++ {
			first.learn(i%backends, path(uint64(1000+i), 500))
			time.Sleep(20 * time.Millisecond)
		}
		learnsAfter := func(seed uint64, connect func()) {
			for b := range backends {
				first.learn(b, path(seed+uint64(b), 100))
			}
			time.Sleep(time.Second)
			connect()
			w.Eventually("together", time.Minute, w.together)
			time.Sleep(time.Second)
			for b := range backends {
				if got := second.matched(b, path(seed+uint64(b), 100)); got != 100 {
					t.Errorf("%d of the 100 latest blocks of b%d arrived", got, b)
				}
			}
			if got, all := second.m.Stats().Locations, first.m.Stats().Locations; got < all*99/100 {
				t.Errorf("%d of %d locations arrived", got, all)
			}
		}
		learnsAfter(100, func() { second.restart(backends) })
		w.Net.Partition([]string{first.Name}, []string{second.Name})
		time.Sleep(2 * lease)
		learnsAfter(200, w.Net.Heal)
		before := valueOf(first.c.metrics.comparisons)
		time.Sleep(2 * fullRepairEvery * repairEvery)
		if n := valueOf(first.c.metrics.comparisons) - before; n > 6 {
			t.Errorf("%v comparisons of full maps in two minutes, although no update was lost", n)
		}
		first.m.Learn(first.fleet.number(backendID(0)), 0, path(300, 100), first.c.cfg.Now()) // learned locally, without a delta to the peers
		w.Eventually("a routine repair", fullRepairEvery*repairEvery*3/2, func() string {
			if got := second.matched(0, path(300, 100)); got != 100 {
				return fmt.Sprintf("%d of 100 blocks arrived", got)
			}
			return ""
		})
	})
}
