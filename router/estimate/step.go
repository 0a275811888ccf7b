package estimate

import (
	"math"
	"sync"
	"sync/atomic"

	"kvca/internal/heuristic"
)

const (
	// defaultContextShare is the prior for perContext / perPrefill. On an H100, dense models range from 0.0022 at 8B
	// parameters to 0.0004 at 70B.
	defaultContextShare = 0.001
	// minContextShare is the lower limit of that ratio. It makes routing always give some weight to context lengths, so
	// that the loads stay uneven enough to measure the ratio.
	minContextShare = defaultContextShare / 16
	// stepMemory is the approximate number of recent responses that the regression covers.
	stepMemory = 512
	// fullStepTokens is the length from which a response has the full weight as a sample.
	fullStepTokens = 128
	// stepNoise is the assumed relative error of one sample's time per token.
	stepNoise = 0.2
	// maxPrefillError is the factor by which the prior for perPrefill may be wrong when the samples contain little
	// prefill. It keeps the ridge penalty above 0 in that case.
	maxPrefillError = 100
)

// StepSample is the timing of one complete response, normalized to an ordinary backend.
type StepSample struct {
	Tokens float64
	// Seconds is the time per output token. Prefill is the number of bytes that the backend prefilled during the
	// response, also per output token.
	Seconds, Prefill float64
	// Doubt is the possible error of Prefill. The duration of a non-streaming request includes the prefill that was
	// already queued when it arrived, and excludes the prefill that was still queued when it ended. These two errors
	// cancel out unless the backend's backlog has changed, as it does in a burst.
	Doubt float64
	// Contexts is the total context length of the batch in bytes, averaged over the duration of the request.
	Contexts float64
}

// weight returns the weight of the sample, up to 1. A response that was stalled by prefill for most of its duration
// gets a low weight. The stall time is known only roughly, so such a response reveals little about the decode time.
func (s StepSample) weight(prefillRate float64) float64 {
	stall := s.Prefill / prefillRate
	return min(s.Tokens/fullStepTokens, 1) / (1 + square(stall/max(s.Seconds-stall, s.Seconds/8)))
}

// trust returns a weight factor for the sample's Doubt. It is 1 without Doubt, and 0.5 if the resulting error in time
// equals stepNoise. Without it, a burst of non-streaming responses would teach a false prefill speed.
func (s StepSample) trust(prefillRate float64) float64 {
	return 1 / (1 + square(s.Doubt/prefillRate/(stepNoise*s.Seconds)))
}

// stepFit is the result of the regression.
type stepFit struct {
	// perContext and perPrefill are the seconds that one byte of context and one byte of prefill add to a step.
	perContext, perPrefill float64
	// mean has the weighted means of the samples, indexed by ofContexts, ofPrefill and ofSeconds.
	mean [3]float64
	// prefillRate is 1 / perPrefill if the samples determine that slope reliably, and 0 otherwise.
	prefillRate float64
}

// predict returns the expected seconds per token of a response with the sample's Contexts and Prefill.
func (f *stepFit) predict(s StepSample) float64 {
	return f.mean[ofSeconds] + f.perContext*(s.Contexts-f.mean[ofContexts]) + f.perPrefill*(s.Prefill-f.mean[ofPrefill])
}

func square(x float64) float64 { return x * x }

// stepTime estimates the duration of one model's decode steps. It fits the following linear model to complete
// responses, by weighted least squares with exponential forgetting
// (https://en.wikipedia.org/wiki/Weighted_least_squares):
//
//	seconds per output token = base + perContext * contexts in the batch + perPrefill * prefill per token
//
// The last term is needed because prefill stalls decoding. Busy backends have both more context and more prefill, so
// the stalls would otherwise be attributed to the contexts. For non-streaming traffic, this term is also the only
// measurement of the prefill rate.
//
// The zero value has no samples.
type stepTime struct {
	fit atomic.Pointer[stepFit] // nil without samples

	mu sync.Mutex
	// These are the total weight of the samples, their means, and the sums of the products of their deviations from the
	// means. The arrays are indexed by the constants below.
	weight   float64
	mean     [3]float64
	products [3][3]float64
}

const (
	ofContexts = iota
	ofPrefill
	ofSeconds
)

// add updates the regression with one response. prefillRate is in bytes per second, and is only a default if learned is
// false. The sums are updated with the weighted form of Welford's online algorithm
// (https://en.wikipedia.org/wiki/Algorithms_for_calculating_variance).
func (s *stepTime) add(sample StepSample, prefillRate float64, learned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Compute trust before raising prefillRate, or doubtful samples would raise the rate and so their own trust.
	trust := sample.trust(prefillRate)
	// The default rate may be too low for a fast engine. Assume that prefill takes at most half of the time.
	if !learned && s.weight > 0 {
		prefillRate = max(prefillRate, 2*s.mean[ofPrefill]/s.mean[ofSeconds])
	}
	stallRate := prefillRate
	if !learned { // otherwise a default that is too low would suppress the samples that disprove it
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

// credibility returns a weight factor that suppresses slow outliers, as in robust regression
// (https://en.wikipedia.org/wiki/Robust_regression). It is 1 for a response that was no slower than predicted, and
// falls towards 0 for slower responses. It is one-sided because the effects that the gateway cannot see only add time:
// a cache miss, a preemption or a slow client. An outlier still makes old samples decay at the full rate, so the fit
// follows an engine that has really become slower.
func (s *stepTime) credibility(sample StepSample) float64 {
	fit := s.fit.Load()
	if fit == nil || !heuristic.Uses("step-outliers") {
		return 1
	}
	excess := max(sample.Seconds-fit.predict(sample), 0) / (stepNoise * s.mean[ofSeconds])
	return 1 / (1 + excess*excess)
}

// solve computes both slopes by ridge regression (https://en.wikipedia.org/wiki/Ridge_regression). The penalty pulls
// each slope towards its prior, so a slope that the samples do not determine stays there. The standard deviation of
// each prior is half of the slope that would explain the whole step time. That is wide enough for a few responses to
// correct the prior on engines far from the default, such as CPUs.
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

// contextShare returns the time that one byte of context adds to one step, in bytes of prefill at the given rate.
// It returns the default until both times are learned: their ratio varies far less between engines than either time.
func (s *stepTime) contextShare(prefillRate float64, learned bool) float64 {
	fit := s.fit.Load()
	if fit == nil || !learned {
		return defaultContextShare
	}
	return max(fit.perContext*prefillRate, minContextShare)
}
