package plan

import (
	"cmp"
	"slices"

	"kvca/bench/sim"
	"kvca/cmd/kvca/internal/recording"
)

const (
	// luckyShare is the quantile of times that counts as the fastest. A few may be measured wrongly.
	luckyShare = 0.01
	// fleetWindow is how many consecutive requests show what a fleet computes in a second.
	fleetWindow = 100
)

// leastSpeeds returns the longest time that a token can take on the engines that gave these answers, 0 if they
// don't show one. Waiting makes answers slower, never faster.
func leastSpeeds(lines []*recording.Line, engines int) (s speeds) {
	all := answers(answersOf(lines))
	share := luckyShare
	if slices.ContainsFunc(lines, func(l *recording.Line) bool { return l.Estimated }) {
		share = fasterShare // the fastest ones are those that had more cached than the estimate says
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

// firstOutput is the time after which the client saw that the prompt was computed.
func firstOutput(a sim.Answer) float64 { return cmp.Or(a.TTFT, a.Duration).Seconds() }

// fleetPromptToken returns the time for each prompt token while all engines together computed most.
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

// heedLeastSpeeds makes the profile as fast as the recording proves, but for the speeds that the user gave.
func (f *Fit) heedLeastSpeeds() {
	p := &f.Config.Profile
	if factor := f.least.promptToken / p.PerPromptToken.Seconds(); factor > 0 && factor < 1 && f.Sources.Prefill != given {
		scalePrefill(p, factor)
	}
	if factor := f.least.outputToken / p.DecodeStep.Seconds(); factor > 0 && factor < 1 && f.Sources.Decode != given {
		scaleDecode(p, factor)
	}
}
