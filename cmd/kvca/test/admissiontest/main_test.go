package admissiontest

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"kvca/bench/lab/report"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first of -seeds; 0 for a random one")
	seedCount = flag.Uint64("seeds", 0, "play so many seeds in a row, each saturated, light, with visits and with a hybrid model; 0 for one example")
	seedList  = flag.String("draws", "", "play these seeds, separated by commas, whatever -seeds says")
	match     = flag.String("match", "", "keep the draws whose description has all these words, separated by commas; a/b is either word")
	plain     = flag.Bool("plain", false, "play the draws without their silences and named users")
	describe  = flag.Bool("describe", false, "print the draws, and play none")
	workers   = flag.Int("workers", 1, "how many draws are played at a time")
	keptFile  = flag.String("baselines", "", "a file that keeps the figures of the runs without auto")
	timeline  = flag.Duration("timeline", 0, "print the engines and the chats of each run with auto at this interval")
	onlyMode  = flag.String("mode", "", "play only this run of the first draw, in this process: auto, generous, default, no-queue or chats-alone")
)

// fixedSeeds are run without silences or end user IDs. Each is well within all bounds on its own.
var fixedSeeds = []uint64{4, 5, 7, 8, 13, 15, 29, 31, 32}

// silentSeeds are run with their silences and end user IDs. The saturated ones lose throughput if
// the gateway mistakes a silent stream for prefill, or a user ID for a competing client.
var silentSeeds = []uint64{30, 103, 211, firstLight + 103, firstLight + 160}

// exampleSeed is a cheap draw with chats that is far from all bounds.
const exampleSeed = 8034

func TestStudyOfFixedDraws(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	expectAllOK(t, chooseDraws(fixedSeeds, true))
}

func TestStudyOfSilentDraws(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	expectAllOK(t, chooseDraws(silentSeeds, false))
}

func expectAllOK(t *testing.T, draws []draw) {
	for _, r := range playDraws(t, draws) {
		if verdict := r.verdict(); verdict != "ok" {
			t.Errorf("-draws %d is %s", r.seed, verdict)
		}
	}
}

// TestAutoKeepsItsBounds checks one example. With flags, it measures the selected draws instead,
// and fails only if requests fail.
func TestAutoKeepsItsBounds(t *testing.T) {
	longtest.SkipIfShort(t)
	draws := chooseDraws(chooseSeeds(t), *plain)
	switch {
	case len(draws) == 0:
		t.Fatalf("no draw has the words %q", *match)
	case *describe:
		for _, d := range draws {
			fmt.Printf("%4d %v\n", d.seed, d)
		}
	case slices.Contains([]string{withAuto, withGenerousGoal, byDefault, noQueue, chatsAlone}, *onlyMode):
		runHere(t, draws[0], *onlyMode)
	case *onlyMode != "":
		t.Fatalf("-mode %s: want auto, generous, default, no-queue or chats-alone", *onlyMode)
	case *seedList == "" && *seedCount == 0:
		expectAllOK(t, draws)
	default:
		measureDraws(t, draws)
	}
}

func measureDraws(t *testing.T, draws []draw) {
	all := playDraws(t, draws)
	all.printTable()
	var out report.Writer
	all.reportBounds(&out)
	fmt.Print("\n", &out)
	if out.Broken {
		t.Error("requests have failed")
	}
}

func chooseSeeds(t *testing.T) (seeds []uint64) {
	switch {
	case *seedList != "":
		for word := range strings.SplitSeq(*seedList, ",") {
			seed, err := strconv.ParseUint(word, 10, 64)
			if err != nil {
				t.Fatalf("read -draws: %v", err)
			}
			seeds = append(seeds, seed)
		}
	case *seedCount > 0:
		return seedsFrom(cmp.Or(*firstSeed, rand.Uint64N(1e8)), *seedCount)
	default:
		return []uint64{exampleSeed}
	}
	return seeds
}

// seedsFrom returns the seeds of all variants of count consecutive draws: saturated, light, with
// chats that come and go, and hybrid.
func seedsFrom(first, count uint64) (seeds []uint64) {
	for seed := first; seed < first+count; seed++ {
		seeds = append(seeds, seed, firstLight+seed)
		if hasVisit(seed) {
			seeds = append(seeds, firstVisit+seed)
		}
		if hasHybrid(seed) {
			seeds = append(seeds, firstHybrid+seed)
		}
	}
	return seeds
}

func chooseDraws(seeds []uint64, isPlain bool) (draws []draw) {
	for _, seed := range seeds {
		d := newDraw(seed)
		if isPlain {
			d.dropSilences()
		}
		if *match == "" || hasWords(d.String(), *match) {
			draws = append(draws, d)
		}
	}
	return draws
}

// hasWords reports whether a description matches a pattern in the syntax of -match.
func hasWords(description, pattern string) bool {
	words := strings.Fields(description)
	for term := range strings.SplitSeq(pattern, ",") {
		if !slices.ContainsFunc(strings.Split(term, "/"), func(word string) bool { return slices.Contains(words, word) }) {
			return false
		}
	}
	return true
}

// playDraws runs the draws, and prints a line for each as it ends. A draw that crashes fails the
// test, and has no result.
func playDraws(t *testing.T, draws []draw) (all results) {
	var mu sync.Mutex
	var running sync.WaitGroup
	busy := make(chan struct{}, max(*workers, 1))
	for _, d := range draws {
		busy <- struct{}{}
		running.Go(func() {
			defer func() { <-busy }()
			r, err := playDraw(t.Context(), d, withGenerousGoal)
			if err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			fmt.Println(r.auto.output + r.String())
			all = append(all, r)
		})
	}
	running.Wait()
	return all
}
