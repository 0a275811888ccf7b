package estimate

import (
	"math"
	"sync"
	"sync/atomic"

	"kvca/internal/heuristic"
)

const (
	// defaultContextShare is perContext over perPrefill until answers show better. Dense models of 8B to
	// 70B on H100 have 0.0022 to 0.0004.
	defaultContextShare = 0.001
	// minContextShare keeps some weight on contexts, so that loads stay uneven enough to be measured.
	minContextShare = defaultContextShare / 16
	// stepMemory is over about how many answers the fit is made.
	stepMemory = 512
	// fullStepTokens is the length from which an answer counts as a whole sample.
	fullStepTokens = 128
	// stepNoise is the relative error that one answer is taken to have.
	stepNoise = 0.2
	// maxPrefillError is by what factor the guess for prefill may be wrong where answers meet little of it.
	maxPrefillError = 100
)

// StepSample is one answer on a backend of ordinary speed.
type StepSample struct {
	Tokens float64
	// Seconds and the backend's Prefill, in bytes, are for each token.
	Seconds, Prefill float64
	// Doubt is by how much Prefill may be wrong. An unstreamed answer has waited for prompts that were booked before it, and
	// has ended before the last that were booked after it. The two cancel out, unless the backend's load has changed, as in a burst.
	Doubt float64
	// Contexts is the mean sum of the batch's contexts, in bytes.
	Contexts float64
}

// weight is how much the sample counts, up to 1. The stall is known only roughly, so an answer
// that mostly stood still says little of the rest.
func (s StepSample) weight(prefillRate float64) float64 {
	weight := min(s.Tokens/fullStepTokens, 1)
	if heuristic.Uses("step-stalls") {
		stall := s.Prefill / prefillRate
		weight /= 1 + square(stall/max(s.Seconds-stall, s.Seconds/8))
	}
	return weight
}

// trust is 1 for a sample without Doubt, and a half where that is as large as the noise of an answer.
func (s StepSample) trust(prefillRate float64) float64 {
	if !heuristic.Uses("step-doubt") {
		return 1
	}
	return 1 / (1 + square(s.Doubt/prefillRate/(stepNoise*s.Seconds)))
}

// stepFit is what the samples say.
type stepFit struct {
	// perContext and perPrefill are the seconds that a byte of each adds to a step.
	perContext, perPrefill float64
	// mean is that of the samples.
	mean [3]float64
	// prefillRate is the inverse of perPrefill if the samples settle it, and else 0.
	prefillRate float64
}

// predict returns the seconds for each token of an answer with the sample's contexts and prefill.
func (f *stepFit) predict(s StepSample) float64 {
	return f.mean[ofSeconds] + f.perContext*(s.Contexts-f.mean[ofContexts]) + f.perPrefill*(s.Prefill-f.mean[ofPrefill])
}

func square(x float64) float64 { return x * x }

// stepTime is a moving least-squares fit for one model. The zero value has no samples.
//
// An engine writes one token of each running answer in a step. The fit learns how long that takes, from whole answers, as
//
//	seconds per output token = base + perContext * contexts in the batch + perPrefill * prefill per token
//
// The last part is there because prefill stalls the steps, and busy backends have more of both. For unstreamed answers it is also
// the only measure of the speed of prefill.
type stepTime struct {
	fit atomic.Pointer[stepFit] // nil without samples

	mu sync.Mutex
	// The means and the sums of products of deviations are indexed by the constants below.
	weight   float64
	mean     [3]float64
	products [3][3]float64
}

const (
	ofContexts = iota
	ofPrefill
	ofSeconds
)

// add learns from one answer. prefillRate is in bytes a second, and a guess unless it is learned.
func (s *stepTime) add(sample StepSample, prefillRate float64, learned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	trust := sample.trust(prefillRate) // not at the guess below, which doubtful samples would raise in their own favour
	if !learned && s.weight > 0 {      // a fast engine: guess that prefill takes half the time
		prefillRate = max(prefillRate, 2*s.mean[ofPrefill]/s.mean[ofSeconds])
	}
	stallRate := prefillRate
	if !learned { // or a guess that is too slow would silence the answers that disprove it
		stallRate = max(prefillRate, 2*sample.Prefill/sample.Seconds)
	}
	w := trust * sample.weight(stallRate)
	keep := 1 - w/stepMemory
	w *= s.credibility(sample)
	s.weight = keep*s.weight + w
	deviation := [3]float64{sample.Contexts, sample.Prefill, sample.Seconds}
	for i := range deviation {
		deviation[i] -= s.mean[i]
		s.mean[i] += deviation[i] * w / s.weight
	}
	for i := range deviation {
		for k := range deviation {
			s.products[i][k] = keep*s.products[i][k] + w*(1-w/s.weight)*deviation[i]*deviation[k]
		}
	}
	if s.mean[ofSeconds] > 0 && s.mean[ofContexts] > 0 {
		s.fit.Store(s.solve(prefillRate))
	}
}

// credibility is 1 for an answer that was no slower than the fit predicts, and falls towards 0 for slower
// ones. What the gateway can't see only adds time: a missed cache, a preemption, a slow client. Old samples
// fade at the full rate, so the fit still follows an engine that has become slower.
func (s *stepTime) credibility(sample StepSample) float64 {
	fit := s.fit.Load()
	if fit == nil || !heuristic.Uses("step-outliers") {
		return 1
	}
	excess := max(sample.Seconds-fit.predict(sample), 0) / (stepNoise * s.mean[ofSeconds])
	return 1 / (1 + excess*excess)
}

// solve finds both slopes by ridge regression: a slope that the samples leave open stays at its guess.
// Each guess is trusted to within half of the slope that would explain the whole step, so that a
// few answers suffice on engines far from the default, such as CPUs.
func (s *stepTime) solve(prefillRate float64) *stepFit {
	step, p := s.mean[ofSeconds], &s.products
	guessPrefill := 1 / prefillRate
	guessContext := defaultContextShare * guessPrefill
	trustContext := square(2 * stepNoise * s.mean[ofContexts])
	trustPrefill := square(2 * stepNoise * max(s.mean[ofPrefill], step/guessPrefill/maxPrefillError))

	a, b, d := p[ofContexts][ofContexts]+trustContext, p[ofContexts][ofPrefill], p[ofPrefill][ofPrefill]+trustPrefill
	u, v := p[ofContexts][ofSeconds]+trustContext*guessContext, p[ofPrefill][ofSeconds]+trustPrefill*guessPrefill
	determinant := a*d - b*b
	perContext, perPrefill := (d*u-b*v)/determinant, (a*v-b*u)/determinant

	fit := &stepFit{mean: s.mean, perContext: min(perContext, step/s.mean[ofContexts]), perPrefill: perPrefill}
	outweighsGuess := determinant/a > 2*trustPrefill
	if standardError := stepNoise * step * math.Sqrt(a/determinant); outweighsGuess && perPrefill > 3*standardError {
		fit.prefillRate = 1 / perPrefill
	}
	return fit
}

// contextShare returns the time that a byte of context adds to one step, as bytes of prefill at a speed.
func (s *stepTime) contextShare(prefillRate float64) float64 {
	fit := s.fit.Load()
	if fit == nil {
		return defaultContextShare
	}
	return max(fit.perContext*prefillRate, minContextShare)
}
