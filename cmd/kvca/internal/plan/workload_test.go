package plan

import (
	"math"
	"testing"

	"kvca/cmd/kvca/internal/recording"
)

func TestPlayedAnswersAreAsLongAsTheRecordedOnes(t *testing.T) {
	const requests, output = 300, 50
	for name, input := range map[string]func(i int) int{
		"all end within a unit": func(int) int { return 751 },
		"all begin a new unit":  func(int) int { return 700 },
		"prompts of any length": func(i int) int { return 700 + 37*i },
	} {
		var lines []*recording.Line
		for i := range requests {
			l := &recording.Line{Timestamp: int64(1000 * i), Input: input(i), Output: output}
			l.Units = []recording.Run{{uint64(1000 * i), uint64(recording.Units(l.Input + l.Output))}}
			lines = append(lines, l)
		}
		played := 0.0
		for _, s := range workloadOf(lines, 1).Sessions {
			played += float64(s.Requests[0].OutputTokens) / requests
		}
		if math.Abs(played/output-1) > 0.05 {
			t.Errorf("%s: the mean answer has %.1f tokens, want %d", name, played, output)
		}
	}
}
