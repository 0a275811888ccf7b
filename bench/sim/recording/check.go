package recording

import (
	"cmp"
	"hash/maphash"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"kvca/bench/sim/trace"
	"kvca/internal/quantile"
)

// Caveats are short labels that are printed next to a plan's numbers. A warning explains each.
const (
	CaveatCoarseTimes = "coarse times"
	CaveatTimeUnit    = "unit of time assumed"
	CaveatEqualLines  = "equal lines"
	CaveatMissing     = "requests missing"
	CaveatUpperBound  = "upper bound"
	CaveatPartOfModel = "one of several groups"
)

const (
	// hitTolerance is by how much the file's hit rate may exceed the share of the prompts that
	// repeat.
	hitTolerance = 0.1
	// minJudged is how many requests a file needs for its hit rate or its durations to be checked.
	minJudged = 40
	// maxMissingShare is the fraction of a file's requests that may be left out without a caveat.
	maxMissingShare = 0.03
)

func (r *Recording) caveat(applies bool, caveat string) {
	if applies && !slices.Contains(r.Caveats, caveat) {
		r.Caveats = append(r.Caveats, caveat)
	}
}

// complete turns a reader's entries, which are sorted by time, into the recording's lines. It is
// used for every format. It checks the traffic that would be replayed against the file's other
// data, and corrects it or warns. Files of kvca record need no correction, because their IDs, times
// and prefixes come from the requests themselves.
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

// checkMissing warns if many requests were skipped or lost, relative to those that were read.
func (r *Recording) checkMissing(missing, read int) {
	share := float64(missing) / float64(missing+read)
	many := missing > 1 && share > maxMissingShare
	r.warn(many, "%.0f %% of the requests can't be replayed, so the real traffic may need more engines", 100*share)
	r.caveat(many, CaveatMissing)
}

// checkCachedTokens makes the prompts share as many tokens as the engines reported as cached. They
// share fewer if a log has truncated or changed its texts.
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
	for _, e := range entries {
		e.hashed = false
	}
	guessFromCachedTokens(joinSessions(entries, true))
	r.warn(true, "the engines had %.0f %% of the prompt tokens cached, but only %.0f %% of the logged texts repeat, as if they were truncated: "+
		"shared prefixes are guessed from their cached tokens and sessions, %s", 100*cached, 100*repeated, upperBound)
	r.caveat(true, CaveatUpperBound)
}

// hitRates returns the fraction of the prompt tokens that was cached, and the fraction that repeats
// an earlier request. Both cover only the second half of the entries, since the first half also
// hits prompts from before the file.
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

const (
	// minOverlap is how many consecutive lines without IDs must repeat earlier ones to count as an
	// overlap of concatenated files. minOverlapOfOneTime applies if they all have the same
	// timestamp.
	minOverlap, minOverlapOfOneTime = 10, 100
	// maxShift is by how many lines one copy may be out of order.
	maxShift = 3
	// maxEqualShare is the fraction of the requests that may equal another without a warning.
	maxEqualShare = 0.02
)

var idSeed = maphash.MakeSeed()

// setLoggedID keeps the id that a log gives a request, if any.
func (e *entry) setLoggedID(id string) {
	if id != "" {
		e.loggedID = maphash.String(idSeed, id) | 1
	}
}

// fingerprint identifies duplicates among lines with the same timestamp. An ID alone is not enough,
// since a client may send the same ID again.
type fingerprint struct {
	loggedID, prompt uint64
	input, output    int
	duration         float64
	group            string
}

func (e *entry) fingerprint() fingerprint {
	f := fingerprint{loggedID: e.loggedID, input: e.Input, output: e.Output, duration: e.Duration, group: e.group}
	hashes := e.HashIDs
	if e.prompt != nil {
		hashes = e.prompt.Chain
	}
	if len(hashes) > 0 {
		f.prompt = hashes[len(hashes)-1]
	}
	return f
}

// repeat is an entry that equals an earlier one, which is distance lines above it.
type repeat struct {
	*entry
	distance int
}

// findRepeats returns the entries that equal an earlier one, in the order of the file.
func findRepeats(entries []*entry) (repeats []repeat) {
	for tied := range ties(entries) {
		if len(tied) == 1 {
			continue
		}
		first := make(map[fingerprint]int, len(tied))
		for _, e := range tied {
			if number, seen := first[e.fingerprint()]; seen {
				repeats = append(repeats, repeat{e, e.number - number})
			} else {
				first[e.fingerprint()] = e.number
			}
		}
	}
	slices.SortFunc(repeats, func(a, b repeat) int { return cmp.Compare(a.number, b.number) })
	return repeats
}

// stretch returns how many of the leading repeats have about the same distance from their
// originals, and whether they look like overlapping files. A table of equal or periodic rows has
// such stretches too, but their distance is small, or they are short and have a single timestamp.
func stretch(repeats []repeat) (n int, overlap bool) {
	first := repeats[0]
	for n = 1; n < len(repeats); n++ {
		if shift := repeats[n].distance - repeats[n-1].distance; max(shift, -shift) > maxShift {
			break
		}
	}
	far := first.distance >= max(minOverlap, n/2)
	return n, far && (n >= minOverlapOfOneTime || n >= minOverlap && first.millis != repeats[n-1].millis)
}

// dropRepeats drops the lines that occur twice where concatenated files overlap: lines with the
// same ID, and whole stretches of lines without IDs. Isolated equal lines may be separate requests,
// so they stay.
func (r *Recording) dropRepeats(entries []*entry) []*entry {
	repeats := findRepeats(entries)
	dropped := make(map[*entry]bool)
	var said remarks
	for rest := repeats; len(rest) > 0; {
		n, overlap := stretch(rest)
		for _, e := range rest[:n] {
			if overlap || e.loggedID != 0 {
				dropped[e.entry] = true
				said.add("skipped: the same as an earlier line, as where files overlap", e.number)
			}
		}
		rest = rest[n:]
	}
	r.Warnings = append(r.Warnings, said.sentences()...)
	r.FileRequests -= len(dropped)
	equal := len(repeats) - len(dropped)
	many := equal >= minOverlap && float64(equal) > maxEqualShare*float64(len(entries))
	r.warn(many, "%d requests have the same time and lengths as another, and no id distinguishes them: each is replayed, so remove them if files overlap", equal)
	r.caveat(many, CaveatEqualLines)
	return slices.DeleteFunc(entries, func(e *entry) bool { return dropped[e] })
}

const (
	// maxSpreadMillis is the resolution of Mooncake's published times. Up to this resolution,
	// rounding hides no burst that matters.
	maxSpreadMillis = 3000
	// minStepMillis is the finest time resolution that counts as rounding.
	minStepMillis = 1000
	// minDurationSteps is how many ticks of the file's clock the median response must last for
	// durations to be used.
	minDurationSteps = 2
	// The median time per token of any real engine lies between these bounds, in ms.
	minTokenMillis, maxTokenMillis = 0.01, 5000
	// A file shows a client-side concurrency limit if limitShare of its requests arrive at the peak
	// concurrency, and that peak is at least minLimit.
	limitShare, minLimit = 0.5, 4
)

// ties yields each group of entries with the same timestamp.
func ties(entries []*entry) iter.Seq[[]*entry] {
	return func(yield func([]*entry) bool) {
		for rest := entries; len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n].millis == rest[0].millis {
				n++
			}
			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// checkTimes undoes the rounding of timestamps, which would otherwise be replayed as bursts that
// never happened.
func (r *Recording) checkTimes(entries []*entry, seed uint64) {
	step := timeStep(entries)
	if step > 0 {
		r.dropRoundedDurations(entries, step)
	}
	if step == 0 && slices.ContainsFunc(entries, func(e *entry) bool { return e.Duration > 0 }) {
		return // a log with exact times, whose bursts are real
	}
	if len(entries) >= minJudged && entries[0].millis == entries[len(entries)-1].millis {
		r.warn(true, "all requests have the same time, so they are replayed as one burst: the file can't show their rate")
		r.caveat(true, CaveatCoarseTimes)
	}
	coarse := spreadTies(entries, max(step, maxSpreadMillis), seed) > 0 && step > maxSpreadMillis
	r.warn(coarse, "the times come in steps of %v, so requests are spread evenly over each step: real bursts may need more engines", Millis(step))
	r.caveat(coarse, CaveatCoarseTimes)
}

// timeStep returns the resolution in ms to which all times are rounded, or 0 if it is finer than
// minStepMillis or can't be detected.
func timeStep(entries []*entry) float64 {
	var step, least int64
	gaps := 0
	for i, e := range entries[1:] {
		gap := int64(math.Round(e.millis - entries[i].millis))
		if gap == 0 {
			continue
		}
		gaps++
		if least == 0 || gap < least {
			least = gap
		}
		for gap != 0 { // the greatest common divisor
			step, gap = gap, step%gap
		}
	}
	if step < minStepMillis || step != least || gaps < 2 && step != time.Minute.Milliseconds() {
		return 0
	}
	return float64(step)
}

// spreadTies moves entries with the same timestamp to random times within width ms, and before the
// next timestamp. They keep their order, which may be the order of a session's turns. It returns
// how many it has moved.
func spreadTies(entries []*entry, width float64, seed uint64) (moved int) {
	random, end := rand.New(rand.NewPCG(seed, 1)), 0
	for tied := range ties(entries) {
		end += len(tied)
		room := width
		if end < len(entries) {
			room = min(room, entries[end].millis-tied[0].millis)
		}
		offsets := make([]float64, len(tied)-1)
		for i := range offsets {
			offsets[i] = math.Floor(room * random.Float64())
		}
		slices.Sort(offsets)
		for i, offset := range offsets {
			tied[i+1].millis += offset
		}
		moved += len(offsets)
	}
	return moved
}

// dropRoundedDurations discards response times that were measured with a clock resolution of step
// ms, and are too short for that resolution.
func (r *Recording) dropRoundedDurations(entries []*entry, step float64) {
	exact := func(e *entry) bool {
		return math.Mod(math.Round(e.Duration), step) != 0 || math.Mod(math.Round(e.TTFT), step) != 0
	}
	if slices.ContainsFunc(entries, exact) || !slices.ContainsFunc(entries, func(e *entry) bool { return e.Duration > 0 }) {
		return
	}
	tooShort := quantile.Of(entries, 0.5, func(e *entry) float64 { return e.Duration }) < minDurationSteps*step
	dropped := tooShort
	for _, e := range entries {
		dropped = dropped || e.TTFT > 0
		e.TTFT = 0
		if tooShort {
			e.Duration = 0
		}
	}
	r.warn(dropped, "the times of responses come in steps of %v, which is too coarse to show the engines' speeds", Millis(step))
}

// checkDurations discards response times that no engine can have had. A wrong clock makes even the
// fastest responses too slow, whereas queueing in an overload does not.
func (r *Recording) checkDurations(entries []*entry) {
	timed := slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return e.Duration == 0 || e.Output < 2 })
	if len(timed) < minJudged {
		return
	}
	slices.SortFunc(timed, func(a, b *entry) int { return cmp.Compare(a.Duration, b.Duration) })
	tokenMillis := func(e *entry) float64 { return e.Duration / float64(e.Output) }
	perToken, ofQuickest := quantile.Of(timed, 0.5, tokenMillis), quantile.Of(timed[:minJudged], 0.5, tokenMillis)
	if perToken >= minTokenMillis && min(perToken, ofQuickest) <= maxTokenMillis {
		return
	}
	for _, e := range entries {
		e.Duration = 0
		e.TTFT = 0
	}
	r.warn(true, "responses took %v per token, which no engine does, so their times are not used: check the time zones of the start and end times, and --time-unit", Millis(perToken))
	r.caveat(true, CaveatTimeUnit)
}

// checkConcurrency warns if a fixed number of requests ran at once. Their rate was then set by the
// fleet, and not by the clients. Turns of conversations need no warning, since they are replayed in
// a closed loop.
func (r *Recording) checkConcurrency(entries []*entry) {
	duration := func(e *entry) float64 { return e.Duration }
	if len(entries) < MinRequests || quantile.Of(entries, 0.9, duration) <= 1.2*quantile.Of(entries, 0.1, duration) {
		return // equal responses at a steady rate would look the same
	}
	ends := make([]float64, len(entries))
	for i, e := range entries {
		ends[i] = e.millis + e.Duration
	}
	slices.Sort(ends)
	arrivals := make(map[int]int) // by the concurrency at their arrival
	ended, most := 0, 0
	for i, e := range entries {
		for ended < i && ends[ended] <= e.millis {
			ended++
		}
		most = max(most, i+1-ended)
		if e.After == 0 {
			arrivals[i+1-ended]++
		}
	}
	r.warn(most >= minLimit && float64(arrivals[most]) > limitShare*float64(len(entries)),
		"%d requests ran at once for most of the time, and never more: the plan is for the rate that this limit allowed, and the real demand may be higher", most)
}
