package estimate

import (
	"testing"
	"time"
)

func TestShortPromptsDoNotDisplaceLongOnes(t *testing.T) {
	var m Model
	m.AddPrompt(40_000, 10_000)
	for range 100 {
		m.AddPrompt(60, 201)
		m.AddPrompt(600, 350)
	}
	if got := m.BytesPerToken(); !within(got, 4, 0.02) {
		t.Errorf("%v bytes a token after pings behind a long template, want 4", got)
	}
}

func TestOutputIsEstimatedFromItsLimitUntilAResponseHasEnded(t *testing.T) {
	var a Answers
	query := Query{Class: ClassOf(4000, false), Limit: 24_000}
	before := a.Expected(query)
	a.Add(query.Class, 500, query.Limit)
	if after := a.Expected(query); before != 12_000 || after <= defaultOutputTokens || after > 500 {
		t.Errorf("expected %v tokens and then %v, want 12,000 and 300 to 500", before, after)
	}
}

func TestSlownessCountsOnlyClearDifferences(t *testing.T) {
	for factor, want := range map[float64]float64{0.5: 1, 1.2: 1, 3: 3} {
		var s Slowness
		for range 200 {
			s.Add(factor, 1, 1, 0)
		}
		if got := s.At(0, 0); !within(got, want, 0.1) {
			t.Errorf("answers that take %v times as long give a slowness of %v, want %v", factor, got, want)
		}
	}
}

func TestSlownessFadesWithoutAnswers(t *testing.T) {
	var s Slowness
	for range 200 {
		s.Add(8, 1, 1, 0)
	}
	idle := s.At(15*time.Minute, 0)
	s.Add(1, 1, 1, 15*time.Minute)
	if after := s.At(15*time.Minute, 0); idle != 1 || after != 1 {
		t.Errorf("the slowness is %v after a quiet time, and %v after one ordinary answer", idle, after)
	}
}
