package plan

import (
	"cmp"
	"math"
	"slices"

	"kvca/bench/sim"
)

const (
	// maxTokenTimes limits the number of responses that each growth is evaluated on.
	maxTokenTimes = 2000
	// minTokenTimes is the number of responses that are needed to estimate a growth.
	minTokenTimes = 60
	// timeBlocks is the number of periods into which responses are split, to estimate how much
	// their pattern varies by chance.
	timeBlocks = 8
	// edgeAnswers is the number of responses at each end of a recording that are used to decide
	// whether the engines were idle there.
	edgeAnswers = 7
)

// tokenTime is one response's time per output token, and the work that ran concurrently.
type tokenTime struct {
	seconds float64
	// from and to are the times of its first and last token, in seconds.
	from, to float64
	// fleetRequests is the mean number of responses that the whole fleet decoded meanwhile.
	fleetRequests float64
	// load and prefills describe the response's own engine. They are meaningless if the recording
	// does not say which engine served it.
	engine   int
	load     load
	prefills prefills
}

// tokenTimes are in the order of their requests' arrivals.
type tokenTimes []tokenTime

// tokenTimesOf returns the times per token. It omits short responses, whose times depend on chance
// more than on the load. stepsPerPrompt is the number of steps that a prefill takes.
func tokenTimesOf(all answers, stepsPerPrompt float64) (times tokenTimes) {
	// A non-streaming response shows no time per token, but counts as load from its arrival on.
	running := all.where(func(a sim.Answer) bool { return a.OutputTokens > 1 && end(a) > firstToken(a) })
	meanOutput := all.mean(func(a sim.Answer) float64 { return float64(a.OutputTokens) })
	ofFleet := meanLoads(running, func(sim.Answer) int { return 0 })
	ofEngine := meanLoads(running, func(a sim.Answer) int { return a.Backend })
	prefills := prefillLogOf(all)
	for i, a := range running {
		if a.TTFT > 0 && float64(a.OutputTokens) >= meanOutput/3 {
			own := ofEngine[i]
			own.promptSteps = 1 - math.Exp(-stepsPerPrompt*(own.requests-1)/meanOutput)
			times = append(times, tokenTime{tpot(a), firstToken(a), end(a), ofFleet[i].requests, a.Backend, own, prefills.beside(a)})
		}
	}
	return times
}

// meanLoads returns, for each response, the mean load of its group while that response was decoded.
func meanLoads(all answers, groupOf func(sim.Answer) int) []load {
	type change struct {
		at, sign float64
		answer   int
	}
	changes := make([]change, 0, 2*len(all))
	for i, a := range all {
		changes = append(changes, change{firstToken(a), 1, i}, change{end(a), -1, i})
	}
	slices.SortFunc(changes, func(a, b change) int { return cmp.Compare(a.at, b.at) })

	type group struct {
		at            float64
		now, integral load
	}
	groups, means := make(map[int]group), make([]load, len(all))
	for _, c := range changes {
		a := all[c.answer]
		g := groups[groupOf(a)]
		g.integral.add(g.now, c.at-g.at)
		g.at = c.at
		g.now.add(load{requests: 1, contextTokens: float64(a.PromptTokens + a.OutputTokens/2)}, c.sign)
		groups[groupOf(a)] = g
		means[c.answer].add(g.integral, -c.sign/(end(a)-firstToken(a)))
	}
	return means
}

func (l *load) add(other load, weight float64) {
	l.requests += weight * other.requests
	l.contextTokens += weight * other.contextTokens
	l.promptSteps += weight * other.promptSteps
}

// mean returns the mean time per token and the mean loads.
func (times tokenTimes) mean() (mean tokenTime) {
	for _, t := range times {
		weight := 1 / float64(len(times))
		mean.seconds += weight * t.seconds
		mean.fleetRequests += weight * t.fleetRequests
		mean.load.add(t.load, weight)
	}
	return mean
}

func (times tokenTimes) sortedSeconds() []float64 {
	sorted := make([]float64, len(times))
	for i := range times {
		sorted[i] = times[i].seconds
	}
	slices.Sort(sorted)
	return sorted
}

// middle drops both ends of a recording, where the engines may also have served requests that the
// recording lacks.
func (times tokenTimes) middle() tokenTimes {
	const answersToFill = 2
	var meanAnswer float64
	for _, t := range times {
		meanAnswer += (t.to - t.from) / float64(len(times))
	}
	first, last := times[0].from+answersToFill*meanAnswer, times[len(times)-1].from-meanAnswer
	return slices.DeleteFunc(slices.Clone(times), func(t tokenTime) bool { return t.from < first || (t.from+t.to)/2 > last })
}

// hasIdleEnds reports whether the first and the last responses are among the fastest. The recording
// then contains all of the engines' work, as for a benchmark, and its ends show light loads.
func (times tokenTimes) hasIdleEnds() bool {
	byTime := slices.SortedFunc(slices.Values(times), func(a, b tokenTime) int { return cmp.Compare(a.from+a.to, b.from+b.to) })
	fast := times.sortedSeconds()[len(times)/10]
	isFast := func(edge tokenTimes) bool { return edge.sortedSeconds()[edgeAnswers/2] < fast }
	return isFast(byTime[:edgeAnswers]) && isFast(byTime[len(byTime)-edgeAnswers:])
}

// thinned returns at most maxTokenTimes, evenly spaced.
func (times tokenTimes) thinned() tokenTimes {
	kept := make(tokenTimes, min(len(times), maxTokenTimes))
	for i := range kept {
		kept[i] = times[i*len(times)/len(kept)]
	}
	return kept
}

func (times tokenTimes) withoutBlock(block int) tokenTimes {
	return slices.Concat(times[:block*len(times)/timeBlocks], times[(block+1)*len(times)/timeBlocks:])
}

// These are the indexes of a pattern's figures. All but the last are logarithms, and only the first
// depends on the engines' speed.
const (
	level         = iota // the mean time per token
	fastestSpread        // the 15th percentile over the 2nd
	fastSpread           // the median over the 15th percentile
	slowSpread           // the 90th percentile over the median
	loadSlope            // by how many percent tokens take longer if the fleet runs 1 % more requests
	patternFigures
)

// pattern summarizes how times per token vary. It does not need to know which engine served a
// response, so every recording shows it. Its level is the logarithm of the mean time, and its
// spreads compare percentiles. Its last figure, loadSlope, says how the times rise with the
// requests in the whole fleet.
type pattern [patternFigures]float64

func (times tokenTimes) pattern() pattern {
	sorted, mean := times.sortedSeconds(), times.mean()
	spread := func(low, high int) float64 {
		return math.Log(sorted[high*len(sorted)/100] / sorted[low*len(sorted)/100])
	}
	covariance, variance := 0.0, 1e-6 // a constant load has a slope of 0
	for i := range times {
		busier := times[i].fleetRequests/mean.fleetRequests - 1
		covariance += busier * (times[i].seconds/mean.seconds - 1)
		variance += busier * busier
	}
	return pattern{math.Log(mean.seconds), spread(2, 15), spread(15, 50), spread(50, 90), covariance / variance}
}

// chanceErrors returns the standard errors of the differences between two patterns, by leaving out
// one period at a time (a jackknife).
func chanceErrors(a, b tokenTimes) (errors pattern) {
	var mean, meanSquare pattern
	for block := range timeBlocks {
		ofA, ofB := a.withoutBlock(block).pattern(), b.withoutBlock(block).pattern()
		for i := range errors {
			difference := ofA[i] - ofB[i]
			mean[i] += difference / timeBlocks
			meanSquare[i] += difference * difference / timeBlocks
		}
	}
	for i := range errors {
		errors[i] = math.Sqrt((timeBlocks - 1) * max(meanSquare[i]-mean[i]*mean[i], 0))
	}
	return errors
}
