package plan

import (
	"math/rand/v2"
	"testing"

	"kvca/bench/sim"
	"kvca/cmd/kvca/internal/recording"
)

// jittery returns answers whose first tokens take so many ms for a prompt token, and a random delay with a mean of 50 ms.
func jittery(random *rand.Rand, count int, promptToken float64) (all answers) {
	for range count {
		tokens := 100 + random.IntN(1000)
		first := recording.Millis(10 + promptToken*float64(tokens) + 50*random.ExpFloat64())
		all = append(all, sim.Answer{PromptTokens: tokens, OutputTokens: 50, TTFT: first, Duration: first + recording.Millis(500)})
	}
	return all
}

func TestJitterInAShortFileIsNoPrefillSpeed(t *testing.T) {
	const (
		files       = 400
		quick, slow = 0.025, 0.5
	)
	random := rand.New(rand.NewPCG(1, 2))
	for _, requests := range []int{24, 40, 80, 160} {
		wrong, shown := 0, 0
		for range files {
			if all := jittery(random, requests, quick); all.showPrefillSpeed() && 1000*all.speeds(true).promptToken > 2*quick {
				wrong++
			}
			if jittery(random, requests, slow).showPrefillSpeed() {
				shown++
			}
		}
		t.Logf("%d requests: %d of %d files show under half of a quick speed, and %d show a slow one", requests, wrong, files, shown)
		if wrong > files/100 || shown < 3*files/4 {
			t.Error("want 1 % of the files wrong at most, and the slow speed in 75 %")
		}
	}
}
