package recording

import (
	"slices"

	"kvca/bench/trace"
)

// Caveats are a few words that stand beside a plan's numbers. A warning explains each.
const (
	CaveatCoarseTimes = "coarse times"
	CaveatTimeUnit    = "unit of time assumed"
	CaveatEqualLines  = "equal lines"
	CaveatMissing     = "requests missing"
	CaveatUpperBound  = "upper bound"
	CaveatPartOfModel = "one of several groups"
)

const (
	// hitTolerance is by how much the file's hit rate may exceed the share of the prompts that repeat.
	hitTolerance = 0.1
	// minJudged is how many requests a file needs for its hit rate or its durations to be judged.
	minJudged = 40
	// maxMissingShare is the part of a file's requests that may be left out without a caveat.
	maxMissingShare = 0.03
)

func (r *Recording) caveat(applies bool, caveat string) {
	if applies && !slices.Contains(r.Caveats, caveat) {
		r.Caveats = append(r.Caveats, caveat)
	}
}

// complete makes the recording's lines of a reader's entries, which ascend by time. Every format passes through it. It
// compares what would be played with what the file itself shows, and corrects it or warns. kvca record has taken
// its ids, times and prefixes from the requests themselves, so its files need no correction.
func (r *Recording) complete(entries []*entry, f format, seed uint64) error {
	_, exact := f.(*recorded)
	if !exact {
		entries = r.dropRepeats(entries)
		r.checkTimes(entries, seed)
		r.checkDurations(entries)
	}
	r.setLines(entries)
	if err := f.finish(entries, r); err != nil {
		return err
	}
	if !exact {
		r.checkCachedTokens(entries)
		r.checkConcurrency(entries)
	}
	return nil
}

// checkMissing warns if the file has skipped or lost many requests, beside those that were read.
func (r *Recording) checkMissing(missing, read int) {
	share := float64(missing) / float64(missing+read)
	many := missing > 1 && share > maxMissingShare
	r.warn(many, "%.0f %% of the requests can't be played, so the real traffic may need more engines", 100*share)
	r.caveat(many, CaveatMissing)
}

// checkCachedTokens makes the prompts share as much as the engines found cached. They share less where a log has cut
// or changed its texts.
func (r *Recording) checkCachedTokens(entries []*entry) {
	if !r.HasCachedTokens || len(entries) < minJudged {
		return
	}
	cached, repeated := hitRates(entries)
	if cached <= repeated+hitTolerance {
		return
	}
	if !slices.ContainsFunc(entries, func(e *entry) bool { return e.hashed }) {
		r.warn(true, "the engines had %.0f %% of the prompt tokens cached, but only %.0f %% could be traced to an earlier request: real traffic may need fewer engines",
			100*cached, 100*repeated)
		return
	}
	guessFromCachedTokens(entries)
	r.warn(true, "the engines had %.0f %% of the prompt tokens cached, but only %.0f %% of the logged texts repeat, as if they were cut: "+
		"which prompts begin alike is guessed from their cached tokens, %s", 100*cached, 100*repeated, upperBound)
	r.caveat(true, CaveatUpperBound)
}

// hitRates returns the share of the prompt tokens that was cached, and the share that an earlier request has too. Both
// are of the second half of the entries, since the first also hits what came before the file.
func hitRates(entries []*entry) (cached, repeated float64) {
	var all float64
	seen := make(map[uint64]uint64) // the longest run from each first id
	for i, e := range entries {
		var units uint64
		for _, run := range e.Units {
			units += min(run[1], seen[run[0]])
			seen[run[0]] = max(seen[run[0]], run[1])
		}
		if i >= len(entries)/2 {
			all += float64(e.Input)
			cached += float64(max(e.Cached, 0))
			repeated += float64(min(int(units)*trace.UnitTokens, e.Input))
		}
	}
	return cached / all, repeated / all
}
