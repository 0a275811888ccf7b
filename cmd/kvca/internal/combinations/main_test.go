package combinations

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvca/bench/simtest"
	"kvca/bench/simtest/longtest"
)

var (
	budget    = flag.Duration("time", 10*time.Second, "for how long seeds are drawn")
	firstSeed = flag.Uint64("seed", 1, "the first seed; 0 for a random one")
	only      = flag.String("features", "", "run -seed once with these features, in this process, and print the logs")
	workers   = flag.Int("workers", 1, "how many seeds run at a time")
	keepGoing = flag.Bool("keep-going", false, "go on after a failure, and don't reduce its features")
)

const (
	// runLimit bounds one run in real time. A usual one takes under a second.
	runLimit = 2 * time.Minute
	// triesPerFeature is how often a run without a feature must pass before that counts as needed.
	triesPerFeature = 2
	// childVariable marks the process of one run.
	childVariable = "COMBINATIONS_CHILD"
	statsPrefix   = "seen: "
)

func TestMain(m *testing.M) {
	// The first call starts goroutines that never end, which must not belong to a bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	os.Exit(m.Run())
}

func TestCombinationsKeepTheGatewaysPromises(t *testing.T) {
	if *only != "" {
		runHere(t, *firstSeed, strings.Split(*only, ","))
		return
	}
	longtest.SkipIfShort(t)
	s := &search{t: t, next: *firstSeed, end: time.Now().Add(*budget), seen: map[string]int{}, pairs: map[[2]string]bool{}}
	if s.next == 0 {
		s.next = rand.Uint64N(1 << 48)
	}
	t.Logf("seeds from %d", s.next)
	var running sync.WaitGroup
	for range *workers {
		running.Go(s.work)
	}
	running.Wait()
	s.report()
}

// runHere plays one scenario in this process.
func runHere(t *testing.T, seed uint64, names []string) {
	folder := t.TempDir()
	simtest.Test(t, func(t *testing.T) {
		w := newWorld(t, folder, newScenario(seed, names))
		defer w.close()
		w.play()
		if os.Getenv(childVariable) == "" {
			w.printHistory()
		}
		stats, _ := json.Marshal(w.countOutcomes())
		fmt.Println(statsPrefix + string(stats))
	})
}

// search runs one seed after another.
type search struct {
	t   *testing.T
	end time.Time

	mu    sync.Mutex
	next  uint64
	runs  int
	seen  map[string]int     // outcomes, summed over the runs
	pairs map[[2]string]bool // of features that were drawn together
}

func (s *search) work() {
	for time.Now().Before(s.end) && (*keepGoing || !s.t.Failed()) {
		s.mu.Lock()
		seed := s.next
		s.next++
		s.mu.Unlock()
		names := drawFeatures(seed)
		output, failure := runChild(seed, names)
		s.count(names, output)
		if failure == "" {
			continue
		}
		s.t.Fail()
		if !*keepGoing {
			names, output = reduce(seed, names, output, failure)
		}
		s.t.Errorf("seed %d fails. Run it with\n  -seed %d -features %s\n%.12000s", seed, seed, featureList(names), withoutIdleStacks(output))
	}
}

// idleStack is that of a goroutine which only waits for virtual time, of which a hang prints hundreds.
var idleStack = regexp.MustCompile(`goroutine \d+ \[[^\]]*\(durable\)[^\]]*\]:\n(.+\n)+\n?`)

func withoutIdleStacks(output string) string {
	if !strings.Contains(output, "test timed out") {
		return output
	}
	return idleStack.ReplaceAllString(output, "")
}

func (s *search) count(names []string, output string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs++
	for i, a := range names {
		for _, b := range names[i+1:] {
			s.pairs[[2]string{a, b}] = true
		}
	}
	var stats map[string]int
	_, rest, _ := strings.Cut(output, statsPrefix)
	json.NewDecoder(strings.NewReader(rest)).Decode(&stats) // a crash leaves none
	for outcome, n := range stats {
		s.seen[outcome] += n
	}
}

// report says what the runs have exercised.
func (s *search) report() {
	var outcomes, apart []string
	for _, outcome := range slices.Sorted(maps.Keys(s.seen)) {
		outcomes = append(outcomes, fmt.Sprintf("%s %d", outcome, s.seen[outcome]))
	}
	for i, a := range features {
		for _, b := range features[i+1:] {
			if !s.pairs[[2]string{a.name, b.name}] {
				apart = append(apart, a.name+"+"+b.name)
			}
		}
	}
	s.t.Logf("%d runs with %d features; requests by what happened to them: %s", s.runs, len(features), strings.Join(outcomes, ", "))
	s.t.Logf("%d pairs of features were never drawn together, such as: %s", len(apart), strings.Join(apart[:min(len(apart), 50)], ", "))
}

func featureList(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ",")
}

// brokenPromise finds the name of the check that has failed first.
var brokenPromise = regexp.MustCompile(`broken promise "[^"]*"`)

// runChild plays one scenario in a new process. failure names what went wrong, "" for nothing.
func runChild(seed uint64, names []string) (output, failure string) {
	ctx, cancel := context.WithTimeout(context.Background(), runLimit+time.Minute)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run", "^TestCombinations", "-test.timeout", runLimit.String(),
		"-seed", fmt.Sprint(seed), "-features", featureList(names))
	// One processor makes a run cheaper and more repeatable. Every fourth has two, for the faults that need them.
	processors := 1
	if seed%4 == 0 {
		processors = 2
	}
	child.Env = append(os.Environ(), childVariable+"=1", "GOGC=400", fmt.Sprint("GOMAXPROCS=", processors))
	text, err := child.CombinedOutput()
	if err == nil {
		return string(text), ""
	}
	if promise := brokenPromise.Find(text); promise != nil {
		return string(text), string(promise)
	}
	return string(text), "crash"
}

// reduce leaves out each feature without which the seed still fails in the same way.
func reduce(seed uint64, names []string, output, failure string) (fewest []string, lastOutput string) {
	for _, name := range slices.Backward(slices.Clone(names)) {
		fewer := slices.DeleteFunc(slices.Clone(names), func(other string) bool { return other == name })
		for range triesPerFeature {
			if text, again := runChild(seed, fewer); again == failure {
				names, output = fewer, text
				break
			}
		}
	}
	return names, output
}
