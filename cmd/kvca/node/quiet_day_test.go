package node

import (
	"flag"
	"net/http"
	"runtime"
	"testing"
	"time"

	"kvca/bench/engine"
	"kvca/bench/simtest/longtest"
)

var quietTime = flag.Duration("quiet-time", time.Hour, "the virtual time of TestStudyQuietTrafficFillsTheMapsAndAllIsWell, such as 24h")

func liveHeapMiB() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / (1 << 20)
}

// A conversation begins every 10 s, and has its second turn at another node a quarter of an hour later. The maps are full after about 25 minutes.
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
			if status := f.ask(clientGroup{prompt: 2000}, uint64(conversation), turn); status != http.StatusOK {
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
			if step == 300 {
				heapWhenFull = liveHeapMiB()
			}
		}
		s := f.statusOf(f.nodes[0])
		model, heap := s.Cache.Models[0], liveHeapMiB()
		f.Logf("%d of %d follow-ups kept lately; block map %+v; heap %.0f MiB after 50 minutes, and %.0f MiB at the end",
			model.FollowUpsKept, model.FollowUps, s.BlockMap, heapWhenFull, heap)
		// The logs of recent requests and the tables of sessions fill slowly, up to bounds of their own.
		if model.FollowUpsKept < model.FollowUps*9/10 || s.BlockMap.Expired == 0 || heap > heapWhenFull+64 {
			f.Error("want nine of ten follow-ups kept, a map that has made room, and little more heap")
		}
	})
}

func (f *operatedFleet) expectAllWell() {
	f.Helper()
	for _, n := range f.nodes {
		if s := f.statusOf(n); s.Summary.Level != "well" || s.BlockMap.Bytes > s.BlockMap.MaxBytes || s.BlockMap.Evicted > 0 {
			f.Errorf("%s: %s Findings: %+v. Block map: %+v", n.Name(), s.Summary.Text, s.Findings, s.BlockMap)
		}
	}
}
