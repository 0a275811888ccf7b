package kvsync

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/cmd/kvca/test/simtest/simcluster"
	"kvca/state/kvindex"
)

// liveEngine is an engine whose cache keeps changing while its feeds are opened and closed.
type liveEngine struct {
	fakeEngine
	mu    sync.Mutex
	rng   *rand.Rand
	feeds map[*testNode]*Feed
}

func (d *liveEngine) live(steps int) {
	for range steps {
		d.mu.Lock()
		var feeds []*Feed
		for _, f := range d.feeds {
			feeds = append(feeds, f)
		}
		blocks := 20
		if d.rng.IntN(10) == 0 {
			blocks = 2000
		}
		d.change(d.rng, blocks, feeds)
		pause := time.Duration(d.rng.IntN(8)) * time.Millisecond
		d.mu.Unlock()
		time.Sleep(pause)
	}
}

// read toggles whether a node reads the engine's events.
func (d *liveEngine) read(t *testing.T, n *testNode) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if f := d.feeds[n]; f != nil {
		delete(d.feeds, n)
		f.Close()
		return
	}
	f, err := n.c.Feed(d.backend, d.rank, "m")
	if err != nil {
		t.Fatal(err)
	}
	d.fill(f)
	d.feeds[n] = f
}

func (d *liveEngine) lose(n *testNode) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.feeds, n)
}

// This is the same check as with SimNode nodes, but with real goroutines, links and clocks, so
// engines change while their blocks are copied.
func TestSourcesAgreeAfterRandomFaults(t *testing.T) {
	longtest.SkipIfShort(t)
	playSourceFaults(t, 1, 3)
}

func TestStudySourcesAgreeAfterRandomFaults(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playSourceFaults(t, 4, 12)
}

func playSourceFaults(t *testing.T, first, last uint64) {
	if *oneSchedule != 0 {
		first, last = *oneSchedule, *oneSchedule
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			inVirtualTime(t, seed, func(w *world) { sourcesUnderFaults(newSchedule(w)) })
		})
	}
}

func sourcesUnderFaults(s *schedule) {
	s.backends = 3
	s.Net.SetStreams(s.span(2*time.Millisecond), s.span(3*time.Millisecond))
	s.Start(2+s.rng.IntN(2), s.backends)
	s.Eventually("together", 20*time.Second, s.Together)
	var engines []*liveEngine
	var lives sync.WaitGroup
	for b := range s.backends {
		d := &liveEngine{
			fakeEngine: fakeEngine{backend: simcluster.BackendID(b), runs: make(map[uint64]*kvindex.Stored)},
			rng:        rand.New(rand.NewPCG(s.rng.Uint64(), 9)), feeds: make(map[*testNode]*Feed),
		}
		engines = append(engines, d)
		d.read(s.T, s.Nodes[s.rng.IntN(len(s.Nodes))])
		lives.Go(func() { d.live(400) })
	}
	for range 40 {
		s.sourceFault(engines)
		time.Sleep(s.span(80 * time.Millisecond))
	}
	lives.Wait()
	s.repair()
	s.Eventually("together again", 40*time.Second, s.Together)
	s.Eventually("sources agree", 60*time.Second, func() string {
		for _, d := range engines {
			for _, n := range s.Nodes {
				if why := d.agrees(n.c, len(d.feeds) > 0); why != "" {
					return fmt.Sprintf("%s; what happened: %q", why, s.happened)
				}
			}
		}
		return ""
	})
}

func (s *schedule) sourceFault(engines []*liveEngine) {
	living := s.Living()
	n := living[s.rng.IntN(len(living))]
	switch dice := s.rng.IntN(20); {
	case dice < 6:
		d := engines[s.rng.IntN(len(engines))]
		s.note("%s turns to %s", n.Name, d.backend)
		d.read(s.T, n)
	case dice < 10:
		other := living[s.rng.IntN(len(living))]
		s.note("cut %s %s", n.Name, other.Name)
		s.Net.CutStreams(n.Name, other.Name)
	case dice < 12 && len(living) > 1 && !s.paused[n]:
		for _, d := range engines {
			d.lose(n)
		}
		s.die(n)
	case dice < 15:
		s.revive()
	case dice < 17:
		s.pause(n)
	case dice < 18:
		s.part()
	}
}

var oneSchedule = flag.Uint64("schedule", 0, "run only the schedule of this seed")

// schedule is a random sequence of faults.
type schedule struct {
	*world
	backends int
	parted   bool
	paused   map[*testNode]bool
	happened []string
}

func newSchedule(w *world) *schedule {
	return &schedule{world: w, backends: 3 + w.rng.IntN(6), paused: make(map[*testNode]bool)}
}

func (s *schedule) span(most time.Duration) time.Duration {
	return time.Duration(s.rng.Int64N(int64(most)))
}

func (s *schedule) note(format string, args ...any) {
	s.happened = append(s.happened, fmt.Sprintf(format, args...))
}

func (s *schedule) die(n *testNode) {
	if len(s.Living()) < 2 {
		return
	}
	s.note("%s dies", n.Name)
	if s.paused[n] {
		n.Host.Resume()
		delete(s.paused, n)
	}
	n.Kill()
}

func (s *schedule) revive() {
	for _, n := range s.Nodes {
		if !n.Alive {
			s.note("%s returns", n.Name)
			n.Host.Restart()
			n.w.Run(n, s.backends)
			return
		}
	}
}

func (s *schedule) pause(n *testNode) {
	if s.paused[n] {
		s.note("%s goes on", n.Name)
		n.Host.Resume()
		delete(s.paused, n)
		return
	}
	s.note("%s stops", n.Name)
	n.Host.Pause()
	s.paused[n] = true
}

func (s *schedule) part() {
	if s.parted {
		s.note("whole")
		s.Net.Heal()
		s.parted = false
		return
	}
	var one, other []string
	for _, n := range s.Nodes {
		if s.rng.IntN(100) < 50 {
			one = append(one, n.Name)
		} else {
			other = append(other, n.Name)
		}
	}
	s.note("parted %v %v", one, other)
	s.Net.Partition(one, other)
	s.parted = true
}

func (s *schedule) repair() {
	s.Net.Heal()
	s.Net.SetPackets(0.01, 0, 0, time.Millisecond, time.Millisecond)
	for n := range s.paused {
		n.Host.Resume()
	}
	for _, n := range s.Nodes {
		if !n.Alive {
			n.Host.Restart()
			n.w.Run(n, s.backends)
		}
	}
}
