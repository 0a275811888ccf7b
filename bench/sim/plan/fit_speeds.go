package plan

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/engine"
	"kvca/bench/sim/recording"
)

const (
	// minStreamed is how many streamed responses are needed to fit the speeds.
	minStreamed = 20
	// fasterShare is the quantile of times that speeds are read from, because those requests were
	// queued least.
	fasterShare = 0.25
	// minSpread is how many times as many tokens the large prefills must have as the small ones.
	minSpread = 1.25
	// maxDisagreement is the factor by which the halves of a recording may differ in the prefill
	// speed.
	maxDisagreement = 1.5
	// noiseChance is about how often noise alone may make the large prefills seem slower than the
	// small ones.
	noiseChance = 1e-5
	// leastTime replaces a time per token, in seconds, that noise has made 0 or negative.
	leastTime = 1e-7
)

// profiles are the profiles that a fit can start from, unless the user chooses one.
var profiles = []engine.Profile{engine.Profile8B, engine.Profile32B, engine.Profile70B}

// hardware says what each profile stands for.
var hardware = map[string]string{
	"8b": "an 8B model on one H100", "32b": "a 32B model on two H100", "70b": "a 70B model on four H100",
	"qwen3-30b": "Qwen3-30B-A3B on one H100", "gpt-oss-120b": "gpt-oss-120b on two H100", "deepseek-v3": "DeepSeek V3 on eight H200",
	"qwen3-coder-480b": "Qwen3-Coder-480B on eight B200", "qwen3.5-397b": "Qwen3.5-397B-A17B on eight H200",
}

// speeds holds times in seconds: the fixed part of the TTFT, and the time per prompt token and per
// output token.
//
// For a quiet fleet, the fit reads them from the TTFTs of small and large prompts. For an
// overloaded one, it searches for the speeds at which the simulation has the recorded times.
type speeds struct{ fixed, promptToken, outputToken float64 }

// bySize returns the half of the streamed responses with the fewest computed prompt tokens, and the
// tenth with the most.
func (all answers) bySize() (small, large answers) {
	all = all.streamed()
	slices.SortStableFunc(all, func(a, b sim.Answer) int { return cmp.Compare(computed(a), computed(b)) })
	return all[:len(all)/2], all[len(all)*9/10:]
}

// differInSize reports whether small and large prefills can be compared.
func (all answers) differInSize() bool {
	small, large := all.bySize()
	return large.quantile(0, computed) > minSpread*small.quantile(0.5, computed)
}

// speeds estimates the speeds by comparing small prefills with large ones. Without bySlope, the
// prefill speed is left out.
func (all answers) speeds(bySlope bool) (s speeds) {
	small, large := all.bySize()
	s.fixed = small.quantile(fasterShare, ttft)
	if bySlope {
		baseTokens, baseTime := small.quantile(0.5, computed), s.fixed
		s.promptToken = large[len(large)/2:].quantile(fasterShare, func(a sim.Answer) float64 { return (ttft(a) - baseTime) / max(computed(a)-baseTokens, 1) })
		s.fixed = small.quantile(fasterShare, func(a sim.Answer) float64 { return ttft(a) - s.promptToken*computed(a) })
	}
	s.outputToken = all.decoded().quantile(0.5, tpot)
	return s
}

// showPrefillSpeed reports whether the responses reveal the prefill speed: prefills must differ in
// size, and the even and the odd responses must give about the same speed. They don't if noise
// outweighs the prefill time.
func (all answers) showPrefillSpeed() bool {
	all = all.streamed()
	if len(all) < minStreamed || !all.differInSize() {
		return false
	}
	var halves [2]answers
	for i, a := range all {
		halves[i%2] = append(halves[i%2], a)
	}
	one, other := halves[0].speeds(true).promptToken, halves[1].speeds(true).promptToken
	return all.largePrefillsExceedNoise() && min(one, other) > leastTime && max(one, other) < maxDisagreement*min(one, other)
}

// largePrefillsExceedNoise reports whether the large prefills that the speed is read from took
// significantly longer than the small ones. If there are many, they need only exceed the median of
// the small ones. If there are only two, both may be late by chance, so they must exceed nearly
// all.
func (all answers) largePrefillsExceedNoise() bool {
	small, large := all.bySize()
	large = large[len(large)/2:]
	took := large.quantile(fasterShare, ttft)
	isAsLate := func(a sim.Answer) bool { return ttft(a) >= took }
	ofSmall := float64(len(small.where(isAsLate))) / float64(len(small))
	return ofSmall <= 0.5 && math.Pow(ofSmall, float64(len(large.where(isAsLate)))) < noiseChance
}

// largePrefillsQueued reports whether nearly all of the large prefills that the speed is read from
// overlapped with other prefills that had more tokens per engine. Their times then measure the
// queue, and comparing even and odd responses would not detect that.
func (all answers) largePrefillsQueued(engines int) bool {
	all = all.streamed()
	_, large := all.bySize()
	crowd := func(a sim.Answer) float64 {
		others := -computed(a)
		for _, b := range all {
			if b.Arrived < a.Arrived+a.TTFT && a.Arrived < b.Arrived+b.TTFT {
				others += computed(b)
			}
		}
		return others / float64(engines) / max(computed(a), 1)
	}
	return large[len(large)/2:].quantile(fasterShare, crowd) > 1
}

// nearestProfile returns the profile whose times for one token are closest to these. A time of 0 is
// unknown. Engines of about the same speeds also slow down alike as their batches grow.
func nearestProfile(promptToken, outputToken float64) engine.Profile {
	apart := func(seconds float64, profile time.Duration) float64 {
		if seconds == 0 {
			return 0
		}
		return math.Abs(math.Log(seconds / profile.Seconds()))
	}
	distance := func(p engine.Profile) float64 {
		return apart(promptToken, p.PerPromptToken) + apart(outputToken, p.DecodeStep)
	}
	return slices.MinFunc(profiles, func(a, b engine.Profile) int { return cmp.Compare(distance(a), distance(b)) })
}

// scalePrefill makes prefills take factor times as long.
func scalePrefill(p *engine.Profile, factor float64) {
	p.PerPromptToken = max(time.Duration(math.Round(float64(p.PerPromptToken)*factor)), 1)
	p.PairPicos = int64(float64(p.PairPicos) * factor)
}

// scaleDecode makes steps take factor times as long, apart from their prefills.
func scaleDecode(p *engine.Profile, factor float64) {
	for _, cost := range []*time.Duration{&p.PrefillStep, &p.DecodeStep, &p.PerSeq, &p.PerKVToken} {
		*cost = max(time.Duration(math.Round(float64(*cost)*factor)), 1)
	}
	p.Experts = time.Duration(float64(p.Experts) * factor)
}

// scaleLoad makes a step grow factor times as much with the contexts of its batch.
func scaleLoad(p *engine.Profile, factor float64) {
	p.PerKVToken = max(time.Duration(math.Round(float64(p.PerKVToken)*factor)), 1)
}

const (
	// luckyShare is the quantile of times that counts as the minimum, since a few times may be
	// measured wrongly.
	luckyShare = 0.01
	// fleetWindow is the number of consecutive requests over which the fleet's prefill throughput
	// is measured.
	fleetWindow = 100
)

// leastSpeeds returns upper bounds for the recorded engines' times per token, or 0 where the lines
// show none. They are upper bounds because queueing only makes responses slower.
func leastSpeeds(lines []*recording.Line, engines int) (s speeds) {
	all := answers(answersOf(lines))
	share := luckyShare
	if slices.ContainsFunc(lines, func(l *recording.Line) bool { return l.Estimated }) {
		share = fasterShare // the fastest requests had more tokens cached than estimated
	}
	all = all.where(func(a sim.Answer) bool { return a.Duration > 0 })
	if len(all) < minStreamed {
		return s
	}
	median := all.quantile(0.5, computed)
	large := all.where(func(a sim.Answer) bool { return computed(a) >= median })
	s.promptToken = large.quantile(share, func(a sim.Answer) float64 { return firstOutput(a) / max(computed(a), 1) })
	s.promptToken = max(min(s.promptToken, float64(engines)*all.fleetPromptToken()), leastTime)
	s.outputToken = all.quantile(luckyShare, func(a sim.Answer) float64 { return duration(a) / float64(max(a.OutputTokens-1, 1)) })
	return s
}

// firstOutput returns the time until the client saw any output: the TTFT, or the duration of a
// non-streaming response.
func firstOutput(a sim.Answer) float64 { return cmp.Or(a.TTFT, a.Duration).Seconds() }

// fleetPromptToken returns the whole fleet's time per computed prompt token at its peak throughput.
func (all answers) fleetPromptToken() (least float64) {
	for window := range slices.Chunk(all, fleetWindow) {
		var tokens, done float64
		for _, a := range window {
			tokens += computed(a)
			done = max(done, a.Arrived.Seconds()+firstOutput(a))
		}
		each := (done - window[0].Arrived.Seconds()) / max(tokens, 1)
		least = min(cmp.Or(least, each), each)
	}
	return least
}

// heedLeastSpeeds makes the profile at least as fast as the recording proves, except for the speeds
// that the user gave.
func (f *Fit) heedLeastSpeeds() {
	p := &f.Config.Profile
	if factor := f.least.promptToken / p.PerPromptToken.Seconds(); factor > 0 && factor < 1 && f.Sources.Prefill != given {
		scalePrefill(p, factor)
	}
	if factor := f.least.outputToken / p.DecodeStep.Seconds(); factor > 0 && factor < 1 && f.Sources.Decode != given {
		scaleDecode(p, factor)
	}
}

// onSimulatedEngines scales a recorded timing by the ratio of the simulated to the recorded fleet's
// timing. This keeps the fit's own error from counting against the fleets that are compared with
// the recorded one.
func (f *Fit) onSimulatedEngines(t timing) timing {
	simulated, recorded := f.simulated.timing(), f.recorded.timing()
	if recorded.finish > 0 {
		t.finish *= simulated.finish / recorded.finish
	}
	if recorded.turn > 0 {
		t.turn *= simulated.turn / recorded.turn
	}
	return t
}

const (
	// waitFactor is the ratio of a TTFT to its longest possible prefill time above which the
	// request counts as queued.
	waitFactor = 2
	// unstalledShare is the quantile of the times per output token that shows a step without
	// prefills.
	unstalledShare = 0.1
	// stepTolerance is the relative amount by which that time may differ from the recorded one.
	stepTolerance = 0.02
	// maxSteps bounds a search in one direction.
	maxSteps = 10
	// maxFitTokens ends the searches once a fit has simulated this many prompt tokens per engine. A
	// fleet counts as at least minEngines.
	maxFitTokens = 1e9
)

// searchSteps are the factors of the searches, coarse to fine.
var searchSteps = []float64{1.5, 1.25, 1.12}

// looksOverloaded reports whether most first tokens came far later than their prompts explain. That
// test fails if all requests were queued. So a poor match also counts as overload, if the prefill
// speed is assumed or implies that prefill takes over half of the engines' time.
func (f *Fit) looksOverloaded() bool {
	streamed := f.recorded.streamed()
	fastest := min(streamed.quantile(luckyShare, ttft), maxOverhead)
	frontEnd := f.Config.Profile.OverheadPerToken.Seconds()
	late := streamed.quantile(0.5, func(a sim.Answer) float64 {
		return ttft(a) / (fastest + frontEnd*promptTokens(a) + f.least.promptToken*computed(a))
	})
	prefillShare := f.Config.Profile.PerPromptToken.Seconds() / (float64(f.Config.Backends) * f.recorded.fleetPromptToken())
	return late > waitFactor || f.Match == "poor" && (f.Sources.Prefill == assumed || prefillShare > 0.5)
}

// fitOverloaded fits the speeds of a fleet whose requests were queued, which hides both the prefill
// times and the speed of a single request. It changes each cost for as long as the simulation gets
// closer to the recording.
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
	// The prefill speed was searched first, or a large change of the batch's cost would compensate
	// for its error.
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

// descend scales a cost of the profile by a step, down or else up, for as long as that lowers the
// mismatch.
func (f *Fit) descend(s *simulator, step float64, scale func(*engine.Profile, float64)) {
	for _, factor := range []float64{1 / step, step} {
		steps := 0
		for ; steps < maxSteps && s.promptTokens < maxFitTokens*max(f.Config.Backends, minEngines); steps++ {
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

// try changes the profile and simulates it. Unless the decode speed is given, it then rescales the
// step time to match the recording.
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

// mismatch returns the distance between the simulated and the recorded times, 0 if they are equal.
// Prefills stall concurrent responses, so the spread of the times per output token shows the
// fraction of time spent on prefill.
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

// steadiness returns how reproducible a quantile of the times per output token is: 1 if it is as
// stable as a mean, and near 0 if it is not stable at all. In overload only the last few responses
// run without prefills, and a few more or fewer of them can double a low quantile.
func (all answers) steadiness(q float64) float64 {
	chance := 1 / math.Sqrt(float64(len(all)+1))
	spread := apart(all.quantile(min(q+chance, 1), tpot), all.quantile(max(q-chance, 0), tpot))
	return 1 / (1 + spread/(meanTolerance*meanTolerance))
}

// fasterStep returns the time per output token of the responses that were slowed least. It is a low
// quantile and not the minimum, because the very fastest responses may only have had their first
// token delivered late.
func (all answers) fasterStep() float64 {
	return max(all.decoded().quantile(unstalledShare, tpot), leastTime)
}
