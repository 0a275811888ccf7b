package sim

import (
	"math"
	"testing"

	"kvca/bench/sim/engine"
	"kvca/bench/sim/trace"
)

func TestStepsAndTheirPausesAddUpToTheRun(t *testing.T) {
	o := trace.ReasoningSteps
	o.Groups = 2
	o.Samples = 2
	steps := trace.RolloutSteps(o)
	profile, _ := engine.ProfileNamed("32b")
	r, err := Run(t.Context(), Config{Policy: "cost", Backends: 2, Profile: profile}, steps)
	if err != nil {
		t.Fatal(err)
	}
	total := float64(o.Steps-1) * steps.Pause.Seconds()
	for _, step := range r.Stages {
		total += step.DurationS
	}
	if len(r.Stages) != o.Steps || math.Abs(total-r.VirtualS) > 0.01 {
		t.Errorf("%d steps and their pauses take %.2f s, want %d and %.2f s", len(r.Stages), total, o.Steps, r.VirtualS)
	}
}
