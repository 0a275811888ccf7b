package admissiontest

import (
	"testing"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// The seeds from firstOneToken on are a lone tenant whose answers have one token, as those of a guard model do.
const firstOneToken = 12_000_000_000

// oneTokenKinds has the engine of each of those seeds.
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

// Each step ends a dozen requests, and leaves one prompt unfinished. The gauges show that one beside a queue, as if there were one slot.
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
