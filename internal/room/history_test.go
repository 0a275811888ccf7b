package room

import "testing"

func historyOf(limit int64, lengths ...int64) *History {
	h := new(History)
	for _, tokens := range lengths {
		h.End(h.Begin(limit, 0), Outcome{AnswerTokens: tokens}, 0)
	}
	return h
}

func TestUnknownAnswersCountAsLongUntilTheFirstOnesHaveAllEnded(t *testing.T) {
	var h History
	if chat := h.Expect(First, 0, 300, 0); chat.PeakTokens != 300 {
		t.Errorf("a chat is expected as %+v", chat)
	}
	h.Begin(0, 0)
	h.Begin(0, 0)
	for ended, want := range []float64{2048, 1048, 48} {
		if ended > 0 {
			h.End(true, Outcome{AnswerTokens: 48}, 0)
		}
		if got := h.Expect(Last, 0, 300, 0).PeakTokens; got != want {
			t.Errorf("after %d answers: %v tokens, want %v", ended, got, want)
		}
	}
}

func TestEqualAnswersPeakTogether(t *testing.T) {
	equal := historyOf(0, 500, 500, 500, 500).Expect(Last, 0, 0, 0)
	varied := historyOf(0, 200, 400, 600, 800).Expect(Last, 0, 0, 0)
	if equal != (Forecast{HeldTokens: 250, PeakTokens: 500, MostTokens: 500, SeenTokens: 500}) || varied != (Forecast{HeldTokens: 300, PeakTokens: 300, MostTokens: 800, SeenTokens: 800}) {
		t.Errorf("equal answers give %+v, and varied ones %+v", equal, varied)
	}
}

func TestAnotherJobIsUnknownAgain(t *testing.T) {
	h := historyOf(10, 3, 3)
	same, higherLimit, later := h.Expect(Last, 20, 0, 0), h.Expect(Last, 1000, 0, 0), h.Expect(Last, 10, 0, 2*jobPause)
	if same.PeakTokens != 3 || higherLimit.PeakTokens != 1000 || later.PeakTokens != 10 {
		t.Errorf("got %+v, %+v and %+v", same, higherLimit, later)
	}
}
