package room

import (
	"math"
	"testing"
)

// withFiveWindows returns a learner that has observed an engine with 10 long and 50 short prompts.
// The model has five sliding-window layers for each full-attention layer.
func withFiveWindows() *watched {
	w := &watched{Engine: Engine{Memory: 1_000_000, HasWindows: true, PrefillRate: 1e9}}
	for range 10 {
		w.Add(Need{Prompt: 30_000})
	}
	for range 50 {
		w.Add(Need{Prompt: 1000})
	}
	used := float64(w.Prompts + 5*w.Windows.Prompts)
	for range 10 {
		w.read(Reading{HasGauges: true, Running: w.Sequences, Usage: used / float64(w.Memory)})
	}
	return w
}

func TestShortAndLongPromptsPayForTheirOwnWindows(t *testing.T) {
	e := withFiveWindows().complete()
	for prompt, want := range map[int64]float64{1000: 6000, 30_000: 30_000 + 5*usualWindow} {
		if got := e.trueMemory(Need{Prompt: prompt}); math.Abs(got/want-1) > 0.02 {
			t.Errorf("a prompt of %d bytes takes %.0f, want %.0f", prompt, got, want)
		}
	}
}

func TestBurstOfShortPromptsFitsOnlyWithItsWindows(t *testing.T) {
	// 195,200 bytes are free.
	if got := withFiveWindows().room(Need{Prompt: 500, Answer: 1500, Priority: Equal}); got != 16 {
		t.Errorf("%d requests of 12,000 bytes fit, want 16", got)
	}
}

func TestWindowFactorOutlastsAPauseAndFollowsAnotherModel(t *testing.T) {
	w := withFiveWindows()
	for range 100 {
		w.read(Reading{HasGauges: true})
	}
	if got := w.complete().gauge.windowFactor; got < 4.9 {
		t.Errorf("the factor is %.1f after a pause, want 5", got)
	}
	for range 5 {
		w.read(Reading{HasGauges: true, Running: w.Sequences, Usage: float64(w.Prompts+w.Windows.Prompts) / float64(w.Memory)})
	}
	if got := w.complete().gauge.windowFactor; math.Abs(got-1) > 0.1 {
		t.Errorf("the factor is %.1f for a model with one window, want 1", got)
	}
}
