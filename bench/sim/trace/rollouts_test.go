package trace

import (
	"math"
	"reflect"
	"slices"
	"testing"
	"time"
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

func TestLongAnswersHaveTheirSharesAndLengths(t *testing.T) {
	got := LongAnswers(SharedPrompts)
	sound(t, got)
	uses, questions := map[uint64]int{}, map[uint64]bool{}
	var answers []int
	for _, s := range got.Sessions {
		r := s.Requests[0]
		uses[r.Names[SharedPrompts.PromptTokens/UnitTokens-1]]++
		questions[r.Names[len(r.Names)-1]] = true
		answers = append(answers, r.OutputTokens)
	}
	var shares []float64
	for _, n := range uses {
		shares = append(shares, float64(n)/4000)
	}
	slices.Sort(shares)
	if !slices.EqualFunc(shares, []float64{0.125, 0.125, 0.25, 0.5}, func(a, b float64) bool { return math.Abs(a-b) < 0.025 }) {
		t.Errorf("the prompts have the shares %v", shares)
	}
	slices.Sort(answers)
	if median, most := answers[2000], answers[3999]; median < 1400 || median > 1600 || most != maxAnswerTokens || len(questions) != 4000 {
		t.Errorf("median answer %d, longest %d, %d questions", median, most, len(questions))
	}
	if last := got.Sessions[3999].Start; last < 38*time.Minute || last > 42*time.Minute {
		t.Errorf("the last request comes at %v, want about 40 minutes", last)
	}
}

func TestLongSessionsStartEarlyAndRepeatTheirAnswers(t *testing.T) {
	got := LongSessions(BusySessions)
	sound(t, got)
	openings := map[uint64]bool{}
	for _, s := range got.Sessions {
		first := s.Requests[0]
		openings[first.Names[0]] = true
		if n, context := len(s.Requests), first.Marks[0].Tokens; s.Start > BusySessions.Over || n < 12 || n > 36 || context < 16_000 || context > 20_000 {
			t.Errorf("a session starts at %v with %d tokens and has %d turns", s.Start, context, n)
		}
		for i, r := range s.Requests[1:] {
			before := slices.Concat(s.Requests[i].Names, s.Requests[i].Answer)
			if r.After != i || !r.FollowUp || !slices.Equal(r.Names[:len(before)], before) {
				t.Fatalf("turn %d does not continue the one before", i+1)
			}
		}
	}
	if len(openings) != BusySessions.Sessions {
		t.Errorf("%d different openings, want %d", len(openings), BusySessions.Sessions)
	}
}

func TestRolloutsOfAGroupShareThePromptAndNotTheLength(t *testing.T) {
	got := Rollouts(RolloutBatch)
	sound(t, got)
	prompts := map[Mark]bool{}
	for group := range slices.Chunk(got.Sessions, RolloutBatch.Samples) {
		first, lengths := group[0].Requests[0], map[int]bool{}
		prompts[first.Marks[1]] = true
		for _, s := range group {
			r := s.Requests[0]
			lengths[r.OutputTokens] = true
			if !reflect.DeepEqual(r.Marks, first.Marks) || r.Marks[0] != got.Sessions[0].Requests[0].Marks[0] || s.Start > time.Second {
				t.Fatalf("a sample at %v has the marks %v, its group %v", s.Start, r.Marks, first.Marks)
			}
		}
		if len(lengths) == 1 && first.OutputTokens < maxAnswerTokens {
			t.Errorf("all samples of a group have %d tokens", first.OutputTokens)
		}
	}
	if len(prompts) != 96 || got.Requests() != 768 {
		t.Errorf("%d prompts in %d requests", len(prompts), got.Requests())
	}
}
