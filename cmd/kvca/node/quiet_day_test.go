package node

import (
	"flag"
	"net/http"
	"runtime"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var quietTime = flag.Duration("quiet-time", time.Hour, "the virtual time of TestStudyQuietTrafficFillsTheMapsAndAllIsWell, such as 24h")

func liveHeapMiB() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / (1 << 20)
}

// A conversation begins every 10 s, and sends its second turn to another node 15 minutes later. A
// block map holds about 260 conversations. So it is full after 45 minutes, and from then on keeps
// an unused conversation for about half an hour.
func TestStudyQuietTrafficFillsTheMapsAndAllIsWell(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const every, pause = 10 * time.Second, 15 * time.Minute
	inOperatedFleet(t, func(f *operatedFleet) {
		f.addEngines(engine.Profile8B, "e1", "e2", "e3")
		for range 3 {
			f.start(threeEngines + "block_size: 64\nmax_index_bytes: 1MiB")
		}
		send := func(conversation, turn int) {
			f.entrance.Store(new(f.nodes[(conversation+turn)%len(f.nodes)].ClientURL()))
			if status := f.ask(clientGroup{prompt: 1200}, uint64(conversation), turn); status != http.StatusOK {
				f.Errorf("turn %d of conversation %d got the status %d", turn, conversation, status)
			}
		}
		var heapWhenFull float64
		for step, began := 0, time.Now(); time.Since(began) < *quietTime && !f.Failed(); step++ {
			send(step, 0)
			if earlier := step - int(pause/every); earlier >= 0 {
				send(earlier, 1)
			}
			time.Sleep(every)
			if step%30 == 29 {
				f.expectAllWell()
			}
			if step%360 == 359 {
				f.expectSecondTurnsCached(time.Since(began))
			}
			if step == 300 {
				heapWhenFull = liveHeapMiB()
			}
		}
		heap := liveHeapMiB()
		f.Logf("the heap has %.0f MiB after 50 minutes, and %.0f MiB at the end", heapWhenFull, heap)
		if heap > heapWhenFull+64 { // the logs of recent requests fill slowly, up to a bound of their own
			f.Error("the heap has grown too much")
		}
	})
}

// expectSecondTurnsCached checks that nearly half of the last ten minutes' prompt tokens were
// cached, while the block map drops old entries. Random routing would give a sixth.
func (f *operatedFleet) expectSecondTurnsCached(after time.Duration) {
	f.Helper()
	s := f.statusOf(f.nodes[0])
	model := s.Cache.Models[0]
	share := float64(*model.CachedTokens) / float64(model.PromptTokens)
	f.Logf("after %v: %.0f %% cached, and %d locations have made room", after.Round(time.Minute), 100*share, s.BlockMap.Expired)
	if share < 0.4 || s.BlockMap.Expired == 0 {
		f.Errorf("want 40 %% cached and a map that has made room, got %+v", s.BlockMap)
	}
}

func (f *operatedFleet) expectAllWell() {
	f.Helper()
	for _, n := range f.nodes {
		if s := f.statusOf(n); s.Summary.Level != "well" || s.BlockMap.Bytes > s.BlockMap.MaxBytes || s.BlockMap.Evicted > 0 {
			f.Errorf("%s: %s Findings: %+v. Block map: %+v", n.Name(), s.Summary.Text, s.Findings, s.BlockMap)
		}
	}
}
