package trace

import (
	"math"
	"reflect"
	"testing"
	"time"
)

func TestDrawnApplicationsDependOnTheSeedAndCoverEveryKind(t *testing.T) {
	kinds, arrivals := map[string]bool{}, map[Arrivals]bool{}
	for seed := range uint64(50) {
		drawn := DrawApplications(seed)
		if !reflect.DeepEqual(drawn, DrawApplications(seed)) || reflect.DeepEqual(drawn, DrawApplications(seed+1)) {
			t.Errorf("seed %d does not decide its applications", seed)
		}
		for _, a := range drawn {
			kinds[a.Kind] = true
			arrivals[a.Arrivals] = true
		}
		for _, s := range Applications(ApplicationOptions{Seed: seed, Applications: drawn, AnswerTokensPerS: 100, Duration: time.Minute}).Sessions {
			if len(s.Requests) == 0 {
				t.Fatalf("seed %d has an empty session", seed)
			}
		}
	}
	if len(kinds) != 4 || len(arrivals) != 3 {
		t.Errorf("drew only %v and %v", kinds, arrivals)
	}
}

func TestApplicationsGetTheirSharesAndSiblingsShareAPrompt(t *testing.T) {
	single := Application{Kind: "single", Share: 3, Arrivals: Steady, Prefixes: 2, PrefixTokens: 500, OwnTokens: 500, Siblings: 1, AnswerTokens: 100, Turns: 1}
	groups := single
	groups.Kind, groups.Share, groups.Siblings = "groups", 1, 4
	played := Applications(ApplicationOptions{Seed: 1, Applications: []Application{single, groups}, AnswerTokensPerS: 4000, Duration: 5 * time.Minute})
	tokens, samples := map[string]float64{}, map[uint64]int{}
	for _, s := range played.Sessions {
		r := &s.Requests[0]
		tokens[r.Client] += float64(r.OutputTokens)
		if r.Client == groups.Kind {
			samples[r.Marks[len(r.Marks)-1].Name]++
		}
	}
	if ratio := tokens[single.Kind] / tokens[groups.Kind]; math.Abs(ratio-3) > 0.4 {
		t.Errorf("the answers' tokens are %v, want them as 3 to 1", tokens)
	}
	for _, n := range samples {
		if n != groups.Siblings {
			t.Fatalf("a prompt has %d samples, want %d", n, groups.Siblings)
		}
	}
}

func TestSomeDrawsHaveLongContextsAndSomeLongPauses(t *testing.T) {
	var contexts, pauses int
	for seed := range uint64(200) {
		for _, a := range DrawApplications(seed) {
			if a.OwnTokens >= longOwnTokens {
				contexts++
			}
			if a.Pause > time.Minute {
				pauses++
			}
		}
	}
	if contexts < 10 || pauses < 10 {
		t.Errorf("200 draws have %d applications with long contexts, and %d with long pauses", contexts, pauses)
	}
}
