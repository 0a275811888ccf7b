package plan

import (
	"kvca/bench/engine"
	"kvca/cmd/kvca/internal/recording"
)

// Bounds of a fit, in seconds. Without them, a queue would pass for a fixed delay, and an engine that is unlike the
// simulated one would get speeds that none has.
const (
	// maxOverhead is the longest time that a request spends outside its engine's queue and steps.
	maxOverhead    = 0.5
	minPromptToken = 1.0 / 2_000_000
	minOutputToken = 1.0 / 10_000
	// maxSlowdown is how many times as long as a lone request the faster recorded answers may take for a token.
	maxSlowdown = 5
	// maxExtrapolation is the same factor up to which those answers show a lone request's speed.
	maxExtrapolation = 1.25
	// minStall is by what factor prefills must slow some answers, for that to show their speed. Engines whose
	// prefills stall no answer would seem infinitely fast.
	minStall = 1.15
	// minPrefillTimeShare is the least part of their time that engines must compute prompts for that. Below it, large batches are
	// what slows the answers.
	minPrefillTimeShare = 0.1
)

// fasterStep is the time per output token of the answers that were slowed least. It is not that of the very fastest,
// which may only have had their first token delivered late.
func (all answers) fasterStep() float64 {
	return max(all.decoded().quantile(unstalledShare, tpot), leastTime)
}

// keepPlausible moves the fitted figures of the profile into their bounds. What the recording proves goes first.
func (f *Fit) keepPlausible() {
	p := &f.Config.Profile
	p.Overhead = min(p.Overhead, recording.Millis(1000*maxOverhead))
	slowDown := func(source string, factor float64, scale func(*engine.Profile, float64)) {
		if source == fitted && factor > 1 {
			scale(p, factor)
		}
	}
	slowDown(f.Sources.Prefill, minPromptToken/p.PerPromptToken.Seconds(), scalePrefill)
	slowDown(f.Sources.Decode, f.shortestStep()/p.DecodeStep.Seconds(), scaleDecode)
	f.heedLeastSpeeds()
}

func (f *Fit) shortestStep() float64 { return max(f.recorded.fasterStep()/maxSlowdown, minOutputToken) }

// markUnknownSpeeds takes the mark fitted from each speed that the recording does not determine: one that ended
// at its bound, that lies far beyond all that was recorded, or that the recorded times do not show.
func (f *Fit) markUnknownSpeeds() {
	const nearBound = 1.05
	promptToken, step := f.Config.Profile.PerPromptToken.Seconds(), f.Config.Profile.DecodeStep.Seconds()
	if f.Sources.Prefill == fitted && (!f.showsPrefillSpeed() || promptToken < nearBound*minPromptToken) {
		f.Sources.Prefill = unknown
	}
	if f.Sources.Decode == fitted && (f.recorded.fasterStep() > maxExtrapolation*step || step < nearBound*minOutputToken) {
		f.Sources.Decode = unknown
	}
	if f.Match == "good" && !isKnown(f.Sources.Prefill) { // the size of every fleet depends on it
		f.Match = "unknown"
	}
}

// showsPrefillSpeed reports whether what the prefill speed was fitted to determines it: first tokens, or stalls.
func (f *Fit) showsPrefillSpeed() bool {
	if !f.fittedToStalls {
		return !f.recorded.largePrefillsQueued(f.Config.Backends)
	}
	stalled := f.Recorded.TPOTP90 > minStall*f.recorded.fasterStep() && f.prefillTimeShare() > minPrefillTimeShare
	return stalled && f.Match != "poor" && f.missesTPOT() == nil
}

// prefillTimeShare returns the part of the recorded time in which the fitted engines compute prompts.
func (f *Fit) prefillTimeShare() float64 {
	prefill := float64(f.Recorded.ComputedTokens) * f.Config.Profile.PerPromptToken.Seconds()
	return prefill / float64(f.Config.Backends) / (f.recorded.quantile(1, end) - f.recorded.quantile(0, arrival))
}

func isKnown(source string) bool { return source != assumed && source != unknown }
