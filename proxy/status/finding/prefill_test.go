package finding

import (
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/status/backendstats"
)

func TestIdlePrefillNeedsEnoughEvidence(t *testing.T) {
	for name, c := range map[string]struct {
		answers, unsplittable, prefillTokens int64
		want                                 int
	}{
		"nothing can be split":         {20, 20, 0, 1},
		"only a monitor's are split":   {21, 20, 10, 1},
		"too few requests":             {9, 9, 0, 0},
		"most are whole by their cost": {100, 20, 0, 0},
		"a few long prompts are split": {21, 20, 5000, 0},
	} {
		models := []string{"m", "other name"}
		p := Backend{Status: &backend.Status{ID: "p", Role: "prefill", Health: "healthy", BaseModels: models}}
		d := Backend{Status: &backend.Status{ID: "d", Role: "decode", Health: "healthy", BaseModels: models}}
		p.Minute[backendstats.SentTokens] = c.prefillTokens
		d.Minute = backendstats.Tally{backendstats.SentTokens: 10_000, backendstats.Answers: c.answers, backendstats.UnsplittableAnswers: c.unsplittable}
		if found := idlePrefills(&Fleet{Backends: []Backend{p, d}, SplitObstacles: map[string]string{"d": "the field n"}}); len(found) != c.want {
			t.Errorf("%s: got %+v", name, found)
		}
	}
}
