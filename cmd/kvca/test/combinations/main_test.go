package combinations

import (
	"flag"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	budget    = flag.Duration("time", 9*time.Second, "for how long seeds are drawn")
	seedCount = flag.Int("seeds", 0, "run so many seeds, whatever -time says")
	firstSeed = flag.Uint64("seed", 1, "the first seed; 0 for a random one")
	only      = flag.String("features", "", "run -seed once with these features, in this process, and print its history")
	forced    = flag.String("with", "", "add these features to each seed; the seeds are doubled, so that all are rough")
	workers   = flag.Int("workers", 1, "how many seeds run at a time")
	twice     = flag.Bool("twice", false, "run each seed twice, and count those with the same statuses and engines")
	keepGoing = flag.Bool("keep-going", false, "go on after a failure, and don't reduce its features")
)

const (
	// triesPerFeature is how many runs without a feature must pass before the feature counts as
	// necessary for a failure.
	triesPerFeature = 3
	// runsForAllChecks is the number of runs after which every check must have applied at least
	// once. The rarest checks apply in one seed of 25, so chance alone misses one of them in one
	// search of 10,000.
	runsForAllChecks = 250
)

func TestMain(m *testing.M) {
	// The first call to signal.Notify starts goroutines that never end. They must not belong to a
	// synctest bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	os.Exit(m.Run())
}

func TestCombinationsKeepTheGatewaysPromises(t *testing.T) {
	if *only != "" {
		runHere(t, *firstSeed, strings.Split(*only, ","))
		return
	}
	longtest.SkipIfShort(t)
	s := &search{t: t, first: *firstSeed, end: time.Now().Add(*budget), tally: newTally(), pairs: map[[2]string]bool{}}
	if s.first == 0 {
		s.first = rand.Uint64N(1 << 48)
	}
	t.Logf("seeds from %d", s.first)
	var running sync.WaitGroup
	for range *workers {
		running.Go(s.work)
	}
	running.Wait()
	s.report()
}

// search runs one seed after another.
type search struct {
	t     *testing.T
	first uint64
	end   time.Time

	mu        sync.Mutex
	runs      int // started so far
	tally     tally
	differing []uint64           // the seeds whose second run differed from the first
	pairs     map[[2]string]bool // the pairs of features that were drawn together
}

func (s *search) nextSeed() (seed uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	isOver := time.Now().After(s.end)
	if *seedCount > 0 {
		isOver = s.runs == *seedCount
	}
	if isOver || s.t.Failed() && !*keepGoing {
		return 0, false
	}
	s.runs++
	return s.first + uint64(s.runs-1), true
}

func (s *search) work() {
	for seed, ok := s.nextSeed(); ok; seed, ok = s.nextSeed() {
		names := drawFeatures(seed)
		if *forced != "" {
			seed *= 2
			names = withFeatures(drawFeatures(seed), strings.Split(*forced, ","))
		}
		first := runChild(seed, names)
		s.count(first)
		if *twice {
			s.compare(first, runChild(seed, first.features))
		}
		if first.failure == "" {
			continue
		}
		s.t.Errorf("seed %d fails with -features %s\n%s", seed, featureList(first.features), first.keep())
		s.t.Cleanup(func() { s.t.Logf("seed %d has failed: %s", seed, first.failure) }) // repeated at the end, in case the log is truncated
		if *keepGoing {
			continue
		}
		if least := reduce(first); len(least.features) < len(first.features) {
			s.t.Errorf("it fails alike with\n  -seed %d -features %s\n%s", seed, featureList(least.features), least.keep())
		}
	}
}

func (s *search) count(r run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, a := range r.features {
		for _, b := range r.features[i+1:] {
			s.pairs[[2]string{a, b}] = true
		}
	}
	s.tally.add(r.summary.Tally)
}

func (s *search) compare(first, second run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if second.failure != "" && first.failure == "" {
		s.t.Errorf("seed %d fails in its second run, with -features %s\n%s", second.seed, featureList(second.features), second.keep())
	}
	if first.summary.Course != second.summary.Course || first.summary.Course == 0 {
		s.differing = append(s.differing, first.seed)
	}
}

// report says what the runs have exercised.
func (s *search) report() {
	var apart []string
	for i, a := range roughFeatures {
		for _, b := range roughFeatures[i+1:] {
			if !s.pairs[[2]string{a.name, b.name}] {
				apart = append(apart, a.name+"+"+b.name)
			}
		}
	}
	s.t.Logf("%d runs with %d features\n%v", s.runs, len(features), s.tally)
	s.t.Logf("%d pairs of the rough seeds' features were never drawn together, such as: %s", len(apart), strings.Join(apart[:min(len(apart), 10)], ", "))
	if *twice {
		s.t.Logf("%d of %d seeds gave the same statuses and engines twice. These did not: %v", s.runs-len(s.differing), s.runs, s.differing)
	}
	if idle := s.tally.idleChecks(); len(idle) > 0 && s.runs >= runsForAllChecks && *forced == "" {
		s.t.Errorf("in %d runs these checks have judged nothing: %q", s.runs, idle)
	}
}

func withFeatures(names, more []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(more, name) })
	return append(names, more...)
}

func featureList(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ",")
}

// reduce removes each feature without which the seed still fails in the same way. A calm seed keeps
// its workload.
func reduce(failed run) run {
	for _, name := range slices.Backward(failed.features) {
		if isWorkload(name) {
			continue
		}
		fewer := slices.DeleteFunc(slices.Clone(failed.features), func(other string) bool { return other == name })
		for range triesPerFeature {
			if again := runChild(failed.seed, fewer); again.failure == failed.failure {
				failed = again
				break
			}
		}
	}
	return failed
}
