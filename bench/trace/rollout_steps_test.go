package trace

import (
	"reflect"
	"slices"
	"testing"
)

func TestRolloutStepsShareOnePromptInEachGroup(t *testing.T) {
	o := ReasoningSteps
	o.Groups = 4
	o.Samples = 3
	got := RolloutSteps(o)
	sound(t, got)
	if !slices.Equal(got.Stages, []int{12, 24}) || got.Requests() != 36 {
		t.Fatalf("steps begin at %v of %d requests, want 12 and 24 of 36", got.Stages, got.Requests())
	}
	samples := map[uint64]int{}
	for _, s := range got.Sessions {
		r := s.Requests[0]
		samples[r.Marks[len(r.Marks)-1].Name]++
		if r.Agent != 0 || r.MaxOutputTokens != o.MaxAnswerTokens {
			t.Fatalf("a sample has the name %d and max_tokens %d", r.Agent, r.MaxOutputTokens)
		}
	}
	for _, n := range samples {
		if n != o.Samples {
			t.Fatalf("a prompt has %d samples, want %d", n, o.Samples)
		}
	}
}

func TestEpisodesOfAGroupDivergeAfterThePrompt(t *testing.T) {
	o := EpisodeGroups
	o.Groups = 1
	got := RolloutSteps(o)
	sound(t, got)
	a, b := got.Sessions[0].Requests, got.Sessions[1].Requests
	shared := len(a[0].Names)
	if !slices.Equal(a[1].Names[:shared], b[1].Names[:shared]) || a[1].Names[shared] == b[1].Names[shared] {
		t.Error("the second turns of two episodes share more or less than the prompt")
	}
	if a[0].Agent == b[0].Agent || a[1].Agent != a[0].Agent || a[1].After != 0 || !a[1].FollowUp {
		t.Errorf("episodes are named %d and %d, and a second turn is %+v", a[0].Agent, b[0].Agent, a[1])
	}
	if !reflect.DeepEqual(got, RolloutSteps(o)) {
		t.Error("two traces of one seed differ")
	}
}
