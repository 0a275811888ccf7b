package recording

import (
	"cmp"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// maxSpreadMillis is the step of Mooncake's published times. Up to it, a step hides no burst that matters.
	maxSpreadMillis = 3000
	// minStepMillis is the finest step of times that counts as rounding.
	minStepMillis = 1000
	// minDurationSteps is how many steps of the clock the median answer must last, for durations to be used.
	minDurationSteps = 2
	// The median answer of any engine takes between these times for a token, in ms.
	minTokenMillis, maxTokenMillis = 0.01, 5000
	// A file shows a limit of its clients if limitShare of its requests arrive as the last of minLimit or more.
	limitShare, minLimit = 0.5, 4
)

// ties yields the entries that have the same time.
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

// checkTimes undoes the rounding of times. Played as they stand, they would have bursts that never were.
func (r *Recording) checkTimes(entries []*entry, seed uint64) {
	step := timeStep(entries)
	if step > 0 {
		r.dropRoundedDurations(entries, step)
	}
	if step == 0 && slices.ContainsFunc(entries, func(e *entry) bool { return e.Duration > 0 }) {
		return // a log with exact times, whose bursts are real
	}
	if len(entries) >= minJudged && entries[0].millis == entries[len(entries)-1].millis {
		r.warn(true, "all requests have the same time, so they are played as one burst: the file can't show their rate")
		r.caveat(true, CaveatCoarseTimes)
	}
	coarse := spreadTies(entries, max(step, maxSpreadMillis), seed) > 0 && step > maxSpreadMillis
	r.warn(coarse, "the times come in steps of %v, so requests are spread evenly over each step: real bursts may need more engines", Millis(step))
	r.caveat(coarse, CaveatCoarseTimes)
}

// timeStep returns the ms to which all times are rounded, 0 if they are finer than minStepMillis or don't show it.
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

// spreadTies moves entries of the same time to random times within a width in ms, and before the next time. They keep
// their order, which may be that of a session's turns. It returns how many it has moved.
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

// dropRoundedDurations forgets the times of answers that were taken with a clock of that step, in ms, and are too
// short for it.
func (r *Recording) dropRoundedDurations(entries []*entry, step float64) {
	exact := func(e *entry) bool {
		return math.Mod(math.Round(e.Duration), step) != 0 || math.Mod(math.Round(e.TTFT), step) != 0
	}
	if slices.ContainsFunc(entries, exact) || !slices.ContainsFunc(entries, func(e *entry) bool { return e.Duration > 0 }) {
		return
	}
	tooShort := quantile(entries, 0.5, func(e *entry) float64 { return e.Duration }) < minDurationSteps*step
	dropped := tooShort
	for _, e := range entries {
		dropped = dropped || e.TTFT > 0
		e.TTFT = 0
		if tooShort {
			e.Duration = 0
		}
	}
	r.warn(dropped, "the times of answers come in steps of %v, which is too coarse to show the engines' speeds", Millis(step))
}

// checkDurations forgets the times of answers that no engine can have had. A wrong clock makes the quickest answers
// too slow as well, and the queue of an overload does not.
func (r *Recording) checkDurations(entries []*entry) {
	timed := slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return e.Duration == 0 || e.Output < 2 })
	if len(timed) < minJudged {
		return
	}
	slices.SortFunc(timed, func(a, b *entry) int { return cmp.Compare(a.Duration, b.Duration) })
	tokenMillis := func(e *entry) float64 { return e.Duration / float64(e.Output) }
	perToken, ofQuickest := quantile(timed, 0.5, tokenMillis), quantile(timed[:minJudged], 0.5, tokenMillis)
	if perToken >= minTokenMillis && min(perToken, ofQuickest) <= maxTokenMillis {
		return
	}
	for _, e := range entries {
		e.Duration = 0
		e.TTFT = 0
	}
	r.warn(true, "answers took %v a token, which no engine does, so their times are not used: check the time zones of starts and ends, and --time-unit", Millis(perToken))
	r.caveat(true, CaveatTimeUnit)
}

// checkConcurrency warns if a fixed number of requests ran at once. Their rate was then set by the fleet, and not
// by the clients. Turns of conversations need no warning, since they are played as clients that wait.
func (r *Recording) checkConcurrency(entries []*entry) {
	duration := func(e *entry) float64 { return e.Duration }
	if len(entries) < MinRequests || quantile(entries, 0.9, duration) <= 1.2*quantile(entries, 0.1, duration) {
		return // equal answers at a steady rate look the same
	}
	ends := make([]float64, len(entries))
	for i, e := range entries {
		ends[i] = e.millis + e.Duration
	}
	slices.Sort(ends)
	arrivals := make(map[int]int) // by how many requests ran with them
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

// quantile is for one entry or more.
func quantile(entries []*entry, q float64, of func(*entry) float64) float64 {
	values := make([]float64, len(entries))
	for i, e := range entries {
		values[i] = of(e)
	}
	slices.Sort(values)
	return values[int(q*float64(len(values)-1))]
}
