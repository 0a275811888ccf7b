package plan

import (
	"math"

	"kvca/bench/engine"
	"kvca/bench/sim"
	"kvca/cmd/kvca/internal/recording"
)

const (
	// waitFactor is how many times as long as its prefill can take a first token must, to count as one that waited.
	waitFactor = 2
	// unstalledShare is the quantile of the times per output token that shows a step without prefills.
	unstalledShare = 0.1
	// stepTolerance is by what share that time may differ from the recorded one.
	stepTolerance = 0.02
	// maxSteps bounds a search in one direction.
	maxSteps = 10
)

// searchSteps are the factors of the searches, coarse to fine.
var searchSteps = []float64{1.5, 1.25, 1.12}

// looksOverloaded reports whether most first tokens came far later than their prompts explain. Where all have
// waited, none shows that. The match is then poor, and the prefill speed is unknown or leaves the engines no time.
func (f *Fit) looksOverloaded() bool {
	streamed := f.recorded.streamed()
	fastest := min(streamed.quantile(luckyShare, ttft), maxOverhead)
	late := streamed.quantile(0.5, func(a sim.Answer) float64 { return ttft(a) / (fastest + f.least.promptToken*computed(a)) })
	prefillShare := f.Config.Profile.PerPromptToken.Seconds() / (float64(f.Config.Backends) * f.recorded.fleetPromptToken())
	return late > waitFactor || f.Match == "poor" && (f.Sources.Prefill == assumed || prefillShare > 0.5)
}

// fitOverloaded fits the speeds of a fleet whose requests waited, which hides how long their prompts took, and how
// fast a lone request is. It changes each for as long as the simulation grows more like the recording.
func (f *Fit) fitOverloaded(s *simulator) {
	first := *f
	f.Sources.Prefill = fitted
	f.fittedToStalls = true
	f.try(s, func(p *engine.Profile) {
		p.Overhead = min(f.start.Overhead, recording.Millis(1000*f.recorded.streamed().quantile(luckyShare, ttft)))
		scalePrefill(p, f.least.promptToken/p.PerPromptToken.Seconds())
	})
	for _, step := range searchSteps {
		f.descend(s, step, scalePrefill)
	}
	// A large step in the batch's cost would else make up for a prefill speed that is still coarse.
	for _, step := range searchSteps {
		f.descend(s, step*step, scaleLoad)
		f.descend(s, math.Sqrt(step), scalePrefill)
	}
	f.judgeMatch()
	if f.isWorseThan(&first) {
		*f = first
	}
}

// isWorseThan compares two fits of an overloaded fleet whose matches have been judged.
func (f *Fit) isWorseThan(other *Fit) bool {
	if f.Match != other.Match {
		return f.Match == "poor"
	}
	return other.mismatch() < f.mismatch()
}

// descend scales a cost of the profile by a step, down or else up, for as long as that lowers the mismatch.
func (f *Fit) descend(s *simulator, step float64, scale func(*engine.Profile, float64)) {
	for _, factor := range []float64{1 / step, step} {
		steps := 0
		for ; steps < maxSteps; steps++ {
			before := *f
			f.try(s, func(p *engine.Profile) { scale(p, factor) })
			if f.mismatch() >= before.mismatch() {
				*f = before
				break
			}
		}
		if steps > 0 {
			return
		}
	}
}

// try changes the profile, gives its steps the recorded time unless that is given, and simulates it.
func (f *Fit) try(s *simulator, change func(*engine.Profile)) {
	step := answers.fasterStep
	change(&f.Config.Profile)
	f.keepPlausible()
	f.simulate(s)
	for round := 0; f.Sources.Decode == fitted && round < speedRounds && math.Abs(step(f.recorded)/step(f.simulated)-1) > stepTolerance; round++ {
		scaleDecode(&f.Config.Profile, min(step(f.recorded)/step(f.simulated), maxCorrection))
		f.keepPlausible()
		f.simulate(s)
	}
}

// mismatch is 0 if the simulation has the recorded times. Prefills stall the answers that run beside them, so the
// spread of the times per output token shows their share of the engines' time.
func (f *Fit) mismatch() (sum float64) {
	sum += apart(f.simulated.mean(duration), f.recorded.mean(duration))
	sum += apart(f.simulated.streamed().mean(ttft), f.recorded.streamed().mean(ttft))
	simulated, recorded := f.simulated.decoded(), f.recorded.decoded()
	for _, q := range []float64{unstalledShare, 0.5, 0.9} {
		sum += recorded.steadiness(q) * apart(simulated.quantile(q, tpot), recorded.quantile(q, tpot))
	}
	return sum
}

// apart is the squared logarithm of the ratio of two times.
func apart(a, b float64) float64 { return math.Pow(math.Log(max(a, leastTime)/max(b, leastTime)), 2) }

// steadiness is how far a quantile of the times per output token would repeat in another run: 1 if as well as a mean, and
// near 0 if not at all. In overload only the last few answers run without prefills, and a few more or less double a low quantile.
func (all answers) steadiness(q float64) float64 {
	chance := 1 / math.Sqrt(float64(len(all)+1))
	spread := apart(all.quantile(min(q+chance, 1), tpot), all.quantile(max(q-chance, 0), tpot))
	return 1 / (1 + spread/(meanTolerance*meanTolerance))
}
