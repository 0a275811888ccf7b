package admissiontest

import (
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstOneToken on have a single tenant whose responses have one token, like a guard
// model's.
const firstOneToken = 12_000_000_000

// oneTokenKinds has the kind of engine for each of those seeds.
var oneTokenKinds = []string{dense, gaugesOnly, sglang}

func oneTokenAnswers(seed uint64) draw {
	f := fleet{kind: oneTokenKinds[(seed-firstOneToken)%uint64(len(oneTokenKinds))], engines: 1}
	f.ServerConfig = engine.ServerConfig{Model: model, Profile: engine.ProfileDeepSeekV3, Ranks: 1, MaxModelLen: 32_768}
	f.specialize(newDice(seed, 0))
	return draw{
		seed: seed, scenario: lone, nodes: 1, warm: 10, end: 20, fleet: f,
		batches: []batch{{shape: shape{prompt: 600, answer: 1, choices: 1}, tenant: "batch", model: model, kind: classify, limit: exactLimit, weight: 1, clients: 200, rampSeconds: 1}},
	}
}

// Each step finishes a dozen requests and leaves one prompt unfinished. The engine's gauges then
// show one running request and a queue, which must not be mistaken for an engine with one slot.
func TestStudyAnswersOfOneTokenFillTheEngine(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for i := range uint64(len(oneTokenKinds)) {
		r, err := playDraw(t.Context(), oneTokenAnswers(firstOneToken+i))
		if err != nil {
			t.Fatal(err)
		}
		if r.isSlow() {
			t.Errorf("want %v of the throughput without a queue: %v", leastLone, r)
		}
	}
}
