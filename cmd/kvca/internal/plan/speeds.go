package plan

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvca/bench/engine"
	"kvca/bench/sim"
)

const (
	// minStreamed is how many streamed answers a fit of speeds needs.
	minStreamed = 20
	// fasterShare is the quantile of times that speeds are read from: those requests waited least.
	fasterShare = 0.25
	// minSpread is how many times as many tokens the large prefills must have as the small ones.
	minSpread = 1.25
	// maxDisagreement is the factor by which the halves of a recording may differ in the prefill speed.
	maxDisagreement = 1.5
	// noiseChance is about how often noise alone may make the large prefills seem slower than the small ones.
	noiseChance = 1e-5
	// leastTime stands in for a time of one token, in seconds, that noise has made 0 or negative.
	leastTime = 1e-7
)

// profiles are those that a fit starts from, unless the user names one.
var profiles = []engine.Profile{engine.Profile8B, engine.Profile32B, engine.Profile70B}

// hardware says what each profile stands for.
var hardware = map[string]string{
	"8b": "an 8B model on one H100", "32b": "a 32B model on two H100", "70b": "a 70B model on four H100",
	"qwen3-30b": "Qwen3-30B-A3B on one H100", "gpt-oss-120b": "gpt-oss-120b on two H100", "deepseek-v3": "DeepSeek V3 on eight H200",
}

// speeds are in seconds: the fixed part of a time to the first token, and the time of one token.
type speeds struct{ fixed, promptToken, outputToken float64 }

// bySize returns the streamed answers that computed least, and those that computed most.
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

// speeds compares the requests that computed least with those that computed most. Without bySlope, the prefill
// speed is left out.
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

// showPrefillSpeed reports whether prefills differ in size, and both halves of the answers give about the same
// speed. They don't where noise outweighs the prefill.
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

// largePrefillsExceedNoise reports whether the prefills that the speed is read from took longer than the small ones. Many need only
// exceed the median of those. Two may both be late by chance, so they must exceed nearly all.
func (all answers) largePrefillsExceedNoise() bool {
	small, large := all.bySize()
	large = large[len(large)/2:]
	took := large.quantile(fasterShare, ttft)
	isAsLate := func(a sim.Answer) bool { return ttft(a) >= took }
	ofSmall := float64(len(small.where(isAsLate))) / float64(len(small))
	return ofSmall <= 0.5 && math.Pow(ofSmall, float64(len(large.where(isAsLate)))) < noiseChance
}

// largePrefillsQueued reports whether nearly all of the prefills that the speed is read from came in a crowd: other
// prompts had more tokens for each engine. Their times then show the queue, which is alike for both halves.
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

// nearestProfile returns the profile whose times for one token are closest to these. A time of 0 is unknown.
// Engines of about the same speeds also slow down alike as their batches grow.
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
