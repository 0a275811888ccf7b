package tenant

import (
	"testing"
	"time"
)

func TestExpectedAnswerFollowsTheTenantsAnswersOfItsKind(t *testing.T) {
	l, job := NewLimiter(newCountingQuotas(), nil), &Tenant{Name: "job", Limits: Limits{Tokens: 1000}}
	for _, tokens := range []int64{20, 600, 300, 30_000, 900} {
		l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 32_000}, tokens)
		l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 15}, 15)
	}
	l.LearnAnswer(job, Answer{Model: "m", MaxTokens: 4000}, 4000)
	for answer, want := range map[Answer]int64{
		{Model: "m", MaxTokens: 32_000}:             300,
		{Model: "m", MaxTokens: 32_000, Choices: 8}: 2400,
		{Model: "m", MaxTokens: 10}:                 10,
		{Model: "m", MaxTokens: 4000}:               0,
		{Model: "other", MaxTokens: 32_000}:         0,
		{Model: "m"}:                                0,
	} {
		if got := l.ExpectedTokens(job, answer); got != want {
			t.Errorf("%+v is expected to have %d tokens, want %d", answer, got, want)
		}
	}
}

func TestRetryAfterIsThatOfTheLongerLimit(t *testing.T) {
	l := NewLimiter(NewLocal(func() time.Duration { return 0 }), nil)
	team := &Tenant{Name: "team", Limits: Limits{Tokens: 1000}, PerModel: map[string]Limits{"big": {Tokens: 10}}}
	l.Admit(t.Context(), team, "big", nil, 100_000)
	if _, refusal := l.Admit(t.Context(), team, "big", nil, 10); refusal == nil || refusal.RetryAfter != 9999*time.Second {
		t.Errorf("got %+v, want the 9,999 s of the model's limit", refusal)
	}
}
