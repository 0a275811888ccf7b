package estimate

import (
	"math"
	"math/rand/v2"
	"testing"
)

// steps models an engine's step time in seconds: a base time, plus a time per byte of context and
// per byte of prefill.
type steps struct{ base, perContext, perPrefill float64 }

var (
	gpuSteps = steps{0.011, 14e-9, 16e-6}
	cpuSteps = steps{0.005, 1.2e-6, 150e-6}
)

// sample returns a response that was decoded in a batch with up to most bytes of context. Fuller
// batches also have more prefill.
func (e steps) sample(r *rand.Rand, most float64) StepSample {
	s := StepSample{Tokens: 200, Contexts: most * (0.1 + 0.9*r.Float64())}
	s.Prefill = r.Float64() * s.Contexts / 1000
	s.Seconds = (e.base + e.perContext*s.Contexts + e.perPrefill*s.Prefill) * (1 + 0.03*r.NormFloat64())
	return s
}

func within(got, want, share float64) bool { return math.Abs(got/want-1) <= share }

func TestStepTimeIsLearned(t *testing.T) {
	for name, c := range map[string]struct {
		engine  steps
		most    float64
		answers int
		disturb func(r *rand.Rand, s *StepSample)
	}{
		"a GPU":                 {engine: gpuSteps, most: 1e6, answers: 200},
		"a CPU, within seconds": {engine: cpuSteps, most: 1e5, answers: 16},
		"full batches miss their cache": {gpuSteps, 1e6, 1000, func(r *rand.Rand, s *StepSample) {
			if s.Contexts > 7e5 && r.IntN(3) == 0 {
				s.Seconds *= 4
			}
		}},
		"prefill is booked that the answer did not meet": {gpuSteps, 1e6, 200, func(r *rand.Rand, s *StepSample) {
			if r.IntN(10) == 0 {
				s.Prefill = 50_000
			}
		}},
	} {
		r, fit := rand.New(rand.NewPCG(1, 2)), new(stepTime)
		for range c.answers {
			s := c.engine.sample(r, c.most)
			if c.disturb != nil {
				c.disturb(r, &s)
			}
			fit.add(s, DefaultPrefillRate, true)
		}
		want := c.engine.perContext / c.engine.perPrefill
		if got := fit.contextShare(1/c.engine.perPrefill, true); !within(got, want, 0.25) {
			t.Errorf("%s: a byte of context costs %.5f bytes of prefill, want %.5f", name, got, want)
		}
	}
}

func TestStepTimeKeepsItsDefaultWhileBatchesAreAlike(t *testing.T) {
	var fit stepTime
	for range 100 {
		fit.add(StepSample{Tokens: 200, Seconds: 0.05, Contexts: 1e5}, DefaultPrefillRate, true)
	}
	if got := fit.contextShare(DefaultPrefillRate, true); !within(got, defaultContextShare, 0.01) || fit.fit.Load().prefillRate != 0 {
		t.Errorf("the share is %v and the fit %+v, want the defaults", got, fit.fit.Load())
	}
}

func TestMeasuredStepsAreNotComparedWithAnAssumedPrefillRate(t *testing.T) {
	var m Model
	for i := range 100 { // an engine that is 15 times as fast as the default
		contexts := float64(1+i%16) * 72_000
		m.AddStep(StepSample{Tokens: 300, Seconds: 0.0013 + 2.8e-9*contexts, Contexts: contexts})
	}
	if got := m.Snapshot().ContextShare; got != defaultContextShare {
		t.Errorf("a byte of context costs %v bytes of prefill, want the default", got)
	}
}

func TestStepTimeFollowsAnEngineThatBecameSlower(t *testing.T) {
	r, fit := rand.New(rand.NewPCG(1, 2)), new(stepTime)
	slower := steps{2 * gpuSteps.base, 3 * gpuSteps.perContext, gpuSteps.perPrefill}
	for _, engine := range []steps{gpuSteps, slower} {
		for range 5000 {
			fit.add(engine.sample(r, 1e6), 1/engine.perPrefill, true)
		}
	}
	if got := fit.fit.Load().perContext; !within(got, slower.perContext, 0.25) {
		t.Errorf("%v s for a byte of context, want %v", got, slower.perContext)
	}
}

func TestContextShareHasALowerBound(t *testing.T) {
	r, fit := rand.New(rand.NewPCG(1, 2)), new(stepTime)
	for range 500 {
		fit.add(steps{0.05, -2e-8, 0}.sample(r, 1e6), DefaultPrefillRate, true)
	}
	if got := fit.contextShare(DefaultPrefillRate, true); got != minContextShare {
		t.Errorf("the share is %v, want %v", got, minContextShare)
	}
}
