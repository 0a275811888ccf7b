package plan

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
)

// countEngines returns the number of distinct engines that served the answered requests, and the
// number of those requests without an engine number.
func countEngines(lines []*recording.Line) (engines, unnumbered int) {
	numbers := make(map[int]bool)
	for _, l := range lines {
		switch {
		case l.Unanswered != "":
		case l.Engine == 0:
			unnumbered++
		default:
			numbers[l.Engine] = true
		}
	}
	return len(numbers), unnumbered
}

// hasEngineNumbers reports whether each request says which engine served it. It is false if there
// are fewer distinct numbers than engines, because a number may then stand for several engines, as
// with a load balancer.
func hasEngineNumbers(lines []*recording.Line, fleetEngines int) bool {
	engines, unnumbered := countEngines(lines)
	return unnumbered == 0 && engines >= fleetEngines
}

// prefills is an amount of prefill work: the number of prompts, their computed tokens, and the
// token pairs that attention compares.
type prefills struct{ prompts, tokens, pairs float64 }

// secondsOn returns how long that work stalls decoding on an engine with the given profile.
func (w prefills) secondsOn(p *engine.Profile) float64 {
	return w.tokens*p.PerPromptToken.Seconds() + w.pairs*float64(p.PairPicos)/1e12
}

// prefillLog has each engine's prefills, in the order of their ends.
type prefillLog map[int][]prefillEnd

// prefillEnd is the time of a first token in seconds, and its engine's cumulative prefill work up
// to then.
type prefillEnd struct {
	at    float64
	total prefills
}

func prefillLogOf(all answers) prefillLog {
	log, totals := make(prefillLog), make(map[int]prefills)
	for _, a := range slices.SortedFunc(slices.Values(all), func(a, b sim.Answer) int { return cmp.Compare(firstToken(a), firstToken(b)) }) {
		before := totals[a.Backend]
		totals[a.Backend] = prefills{before.prompts + 1, before.tokens + computed(a), before.pairs + computed(a)*depth(a)}
		log[a.Backend] = append(log[a.Backend], prefillEnd{firstToken(a), totals[a.Backend]})
	}
	return log
}

// beside returns the prefill work that an engine did while it decoded response a, per output token
// after the first. a must be in the log.
func (log prefillLog) beside(a sim.Answer) prefills {
	ends := log[a.Backend]
	totalAt := func(seconds float64) prefills {
		return ends[sort.Search(len(ends), func(i int) bool { return ends[i].at > seconds })-1].total
	}
	from, to, tokens := totalAt(firstToken(a)), totalAt(end(a)), float64(a.OutputTokens-1)
	return prefills{(to.prompts - from.prompts) / tokens, (to.tokens - from.tokens) / tokens, (to.pairs - from.pairs) / tokens}
}

// answersPerSample is how many responses count as one independent sample in a standard error,
// because concurrent responses are correlated.
const answersPerSample = 4

var (
	// requestBands are the percentile ranges that group responses by the number of concurrent
	// requests on their engines. The extremes reveal the most about a growth.
	requestBands = [][2]int{{0, 5}, {5, 25}, {25, 75}, {75, 95}, {95, 100}}
	// contextBands group responses by the context length of those requests, which distinguishes a
	// dense model from a mixture of experts.
	contextBands = [][2]int{{0, 15}, {85, 100}}
)

// timesByLoad holds a recording's times per token, grouped into bands of similar load.
//
// A recording that says which engine served each response shows what ran concurrently with it.
// Suppose that, after subtracting prefill stalls, tokens took 20 ms with 10 other responses and 26
// ms with 20. That rules out a growth whose step gets only 10 % longer between these loads.
type timesByLoad struct {
	answers []loadedAnswer
	bands   []band
	// answersOfEngine counts the responses per engine.
	answersOfEngine []float64
}

// loadedAnswer is one response's seconds per token, with its engine's load. stall is the part of
// that time that concurrent prefills are expected to have taken.
type loadedAnswer struct {
	seconds, stall float64
	load           load
	engine         int // an index, from 0
}

// band holds the indexes of responses with a similar load. tolerance is the relative amount by
// which real engines may differ from simulated ones at that load.
type band struct {
	answers   []int
	tolerance float64
}

// newTimesByLoad needs at least minTokenTimes times. stepsPerPrompt is the number of steps that a
// prefill takes with profile p.
func newTimesByLoad(times tokenTimes, p *engine.Profile, stepsPerPrompt float64) *timesByLoad {
	times = times.withoutBuffered()
	b, indexes := new(timesByLoad), make(map[int]int)
	for _, t := range times {
		if _, known := indexes[t.engine]; !known {
			indexes[t.engine] = len(b.answersOfEngine)
			b.answersOfEngine = append(b.answersOfEngine, 0)
		}
		b.answersOfEngine[indexes[t.engine]]++
		t.load.promptSteps = 1 - math.Exp(-stepsPerPrompt*t.prefills.prompts)
		b.answers = append(b.answers, loadedAnswer{t.seconds, t.prefills.secondsOn(p), t.load, indexes[t.engine]})
	}
	usual := times.mean().seconds
	b.addBands(requestBands, usual, func(l load) float64 { return l.requests })
	b.addBands(contextBands, usual, func(l load) float64 { return l.contextTokens / l.requests })
	return b
}

// withoutBuffered drops the responses that seem over twice as fast as the median of those with the
// most similar loads. Their first output came late, as with a buffered tool call or hidden
// reasoning.
func (times tokenTimes) withoutBuffered() (kept tokenTimes) {
	const neighbours = 10 // on each side
	byLoad := slices.SortedFunc(slices.Values(times), func(a, b tokenTime) int { return cmp.Compare(a.load.requests, b.load.requests) })
	for i, t := range byLoad {
		near := tokenTimes(byLoad[max(i-neighbours, 0):min(i+neighbours+1, len(byLoad))]).sortedSeconds()
		if t.seconds >= near[len(near)/2]/2 {
			kept = append(kept, t)
		}
	}
	return kept
}

// addBands groups the responses by one figure of their loads. usual is the mean seconds per token.
func (b *timesByLoad) addBands(percentiles [][2]int, usual float64, figure func(load) float64) {
	order := make([]int, len(b.answers))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, j int) int { return cmp.Compare(figure(b.answers[i].load), figure(b.answers[j].load)) })
	for _, ends := range percentiles {
		members := order[ends[0]*len(order)/100 : ends[1]*len(order)/100]
		var mean float64
		for _, i := range members {
			mean += b.answers[i].seconds / float64(len(members))
		}
		b.bands = append(b.bands, band{members, leastError + modelError*math.Abs(math.Log(mean/usual))})
	}
}

// penaltyOf returns the penalty for how far a growth misses the times in the bands.
func (b *timesByLoad) penaltyOf(g growth) (sum float64) {
	misses, _ := b.missesOf(g)
	for _, band := range b.bands {
		var mean, meanSquare float64
		count := float64(len(band.answers))
		for _, i := range band.answers {
			mean += misses[i] / count
			meanSquare += misses[i] * misses[i] / count
		}
		chance := math.Sqrt(max(meanSquare-mean*mean, 0) * answersPerSample / count)
		sum += penalty(mean / math.Hypot(chance, band.tolerance))
	}
	return sum
}

// missesOf returns each response's relative residual under a growth, minus the mean residual of its
// engine, and those means. Without that correction, a slower engine, which holds more requests,
// would make the load look like the cause.
func (b *timesByLoad) missesOf(g growth) (misses, engineMeans []float64) {
	stepScale, stallScale := b.scalesOf(g)
	misses, engineMeans = make([]float64, len(b.answers)), make([]float64, len(b.answersOfEngine))
	for i, a := range b.answers {
		misses[i] = 1 - (stepScale*g.stepAt(a.load)+stallScale*a.stall)/a.seconds
		engineMeans[a.engine] += misses[i] / b.answersOfEngine[a.engine]
	}
	for i, a := range b.answers {
		misses[i] -= engineMeans[a.engine]
	}
	return misses, engineMeans
}

// speedGap returns how much longer, relatively, the slowest engine takes for a token than the
// fastest at the same load, beyond what chance explains. It is 0 or more.
func (b *timesByLoad) speedGap(g growth) float64 {
	const deviations = 3 // standard deviations that occur by chance among a few hundred engines
	misses, engineMeans := b.missesOf(g)
	var variance float64
	for _, miss := range misses {
		variance += miss * miss / float64(len(misses))
	}
	fastest, slowest := math.Inf(1), math.Inf(-1)
	for i, mean := range engineMeans {
		chance := deviations * math.Sqrt(variance/b.answersOfEngine[i])
		fastest = min(fastest, mean+chance)
		slowest = max(slowest, mean-chance)
	}
	return max((slowest-fastest)/(1-slowest), 0)
}

// scalesOf returns the factors for a growth's step times and for the stalls that best fit the
// responses' times, by least squares of the relative errors. Scaling keeps an error in the fitted
// speeds from counting against the growth.
func (b *timesByLoad) scalesOf(g growth) (stepScale, stallScale float64) {
	var steps, stalls, stepSquares, stallSquares, products float64
	for _, a := range b.answers {
		step, stall := g.stepAt(a.load)/a.seconds, a.stall/a.seconds
		steps += step
		stalls += stall
		stepSquares += step * step
		stallSquares += stall * stall
		products += step * stall
	}
	if determinant := stepSquares*stallSquares - products*products; determinant > 0 { // otherwise no response was stalled
		stallScale = max((stepSquares*stalls-products*steps)/determinant, 0)
	}
	return (steps - stallScale*products) / stepSquares, stallScale
}
