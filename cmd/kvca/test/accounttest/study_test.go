package accounttest

import (
	"flag"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	firstSeed  = flag.Uint64("seed", 1, "the first of -seeds")
	seedCount  = flag.Uint64("seeds", 0, "play so many seeds in a row; 0 for the seeds of -draws")
	seedList   = flag.String("draws", fixedSeeds, "play these seeds, separated by commas")
	noRemedies = flag.Bool("no-remedies", false, "play no draw a second time with its remedy")
)

// fixedSeeds are too few to allow a miss, so each must meet all bounds. Each has a wide margin,
// because runs of one seed differ by a point or two.
const fixedSeeds = "2,29,126,148,205,226,1032,1069,1086,1148"

// The bounds of the study. A point is one percent of all prompt tokens.
const (
	mostFalsePoints     = 2
	leastEvictingPoints = 10
	mostErrorPoints     = 5
	// leastGainPoints is the minimum by which a remedy must raise the hit rate. Random variation is
	// smaller.
	leastGainPoints = 0.5
	// leastRightShare is the share of the draws that must meet mostErrorPoints and leastGainPoints.
	leastRightShare = 0.95
)

// step is one thing that a remedy may tell an operator to do.
type step struct {
	words string
	apply func(*fleet)
}

const moreEngines = "add engines"

var steps = []step{
	{moreEngines, func(f *fleet) { f.engines *= 2 }},
	{"cpu tier", func(f *fleet) { f.tierTokens += 3 * (f.cacheTokens + f.tierTokens) }},
	{"--session-wait", func(f *fleet) { f.sessionWait = time.Minute }},
	{"kv store", func(f *fleet) { f.sharesStore = true }},
	{"--ttl", func(f *fleet) { f.ttl = time.Hour }},
	{"--policy cost", func(f *fleet) { f.policy = "cost" }},
	{"--drop-system-line", func(f *fleet) { f.dropsStamps = true }},
}

func (s step) isIn(advice string) bool { return strings.Contains(strings.ToLower(advice), s.words) }

// score counts the draws to which a bound applies, and lists the seeds that break it.
type score struct {
	draws  int
	broken []uint64
}

func (s *score) add(seed uint64, isKept bool) (mark string) {
	s.draws++
	if isKept {
		return ""
	}
	s.broken = append(s.broken, seed)
	return " WRONG"
}

func (s *score) judge(t *testing.T, what string, leastShare float64) {
	kept := s.draws - len(s.broken)
	t.Logf("%s: %d of %d draws; not in %v", what, kept, s.draws, s.broken)
	if float64(kept) < leastShare*float64(s.draws) {
		t.Errorf("%s in too few draws: want %.0f %%", what, 100*leastShare)
	}
}

func (o *outcome) points(tokens int64) float64 { return 100 * float64(tokens) / float64(o.prompt) }

func TestStudyAccountAndRemediesOfRandomTraffic(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	var roomy, evicting, remedied score
	for _, seed := range chooseSeeds(t) {
		d := newDraw(seed)
		o := play(t, &d, d.fleet)
		if o.told.CachedTokens == nil { // play has already reported the error
			return
		}
		a := o.told.Account()
		line := fmt.Sprintf("%4d cached %2.0f, evicted %4.1f %+5.1f, elsewhere %4.1f %+5.1f, lost %+.1f", seed, o.points(o.cached),
			o.points(o.evicted), o.points(a.Evicted-o.evicted), o.points(o.elsewhere), o.points(a.Elsewhere-o.elsewhere), o.points(a.Lost))
		switch {
		case o.evicted == 0:
			line += roomy.add(seed, o.points(a.Evicted) <= mostFalsePoints && !slices.ContainsFunc(o.advice, step{words: moreEngines}.isIn))
		case o.points(o.evicted) > leastEvictingPoints:
			worst := max(math.Abs(o.points(a.Evicted-o.evicted)), math.Abs(o.points(a.Missed()-o.evicted-o.elsewhere)))
			line += evicting.add(seed, worst <= mostErrorPoints)
		}
		if len(o.told.Remedies) > 0 && !*noRemedies {
			text, gain := tryRemedies(t, &d, &o)
			line += text + remedied.add(seed, gain >= leastGainPoints)
		}
		t.Logf("%s | %v", line, d)
	}
	roomy.judge(t, "no eviction is made up", 1)
	evicting.judge(t, "evictions are counted rightly", leastRightShare)
	remedied.judge(t, "each remedy raises the hit rate", leastRightShare)
}

// tryRemedies runs a draw again for each remedy, with a random one of the steps that the remedy
// mentions. It returns the smallest gain in points. A remedy that mentions no known step has a gain
// of 0.
func tryRemedies(t *testing.T, d *draw, before *outcome) (text string, least float64) {
	least = math.Inf(1)
	for _, r := range before.told.Remedies {
		named := slices.DeleteFunc(slices.Clone(steps), func(s step) bool { return !s.isIn(r.Text) })
		if len(named) == 0 {
			return text + ", no step for " + string(r.Cause), 0
		}
		s, f := oneOf(newDice(d.seed+1), named...), d.fleet
		s.apply(&f)
		after := play(t, d, f)
		gain := after.points(after.cached) - before.points(before.cached)
		text += fmt.Sprintf(", %s %+.1f", s.words, gain)
		least = min(least, gain)
	}
	return text, least
}

func chooseSeeds(t *testing.T) (seeds []uint64) {
	for i := range *seedCount {
		seeds = append(seeds, *firstSeed+i)
	}
	if len(seeds) > 0 {
		return seeds
	}
	for text := range strings.SplitSeq(*seedList, ",") {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("-draws %s: want seeds such as 3,17", *seedList)
		}
		seeds = append(seeds, seed)
	}
	return seeds
}
