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
		f.descend(s, step*step, scaleLoad)
	}
	f.judgeMatch()
	if first.mismatch() < f.mismatch() || first.Match == "good" && f.Match == "poor" {
		*f = first
	}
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
	f.simulated = s.run(f.Config, f.played)
	for round := 0; f.Sources.Decode == fitted && round < speedRounds && math.Abs(step(f.recorded)/step(f.simulated)-1) > stepTolerance; round++ {
		scaleDecode(&f.Config.Profile, min(step(f.recorded)/step(f.simulated), maxCorrection))
		f.keepPlausible()
		f.simulated = s.run(f.Config, f.played)
	}
}

// mismatch is 0 if the simulation has the recorded times. Prefills stall the answers that run beside them, so the
// spread of the times per output token shows their share of the engines' time.
func (f *Fit) mismatch() (sum float64) {
	apart := func(figure func(answers) float64) {
		sum += math.Pow(math.Log(max(figure(f.simulated), leastTime)/max(figure(f.recorded), leastTime)), 2)
	}
	apart(func(all answers) float64 { return all.mean(duration) })
	apart(func(all answers) float64 { return all.streamed().mean(ttft) })
	for _, q := range []float64{unstalledShare, 0.5, 0.9} {
		apart(func(all answers) float64 { return all.decoded().quantile(q, tpot) })
	}
	return sum
}
