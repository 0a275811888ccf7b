package blockmap

import (
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/state"
)

// A long walk releases the lock between its pieces, so writers may add backends for which it has
// allocated no space.
func TestLongWalkMeetsNewBackends(t *testing.T) {
	longtest.SkipIfShort(t)
	chain := random(seeded(), walkPiece+10)
	for range 20 {
		m := testMap(t, time.Minute)
		learn(m, 0, chain, 0)
		var wg sync.WaitGroup
		wg.Go(func() {
			for s := range state.BackendNumber(300) {
				m.Expect(s, chain[:20])
				learn(m, s, chain[:20], 0)
			}
		})
		for range 30 {
			walk(m, chain, 0)
		}
		wg.Wait()
	}
}
