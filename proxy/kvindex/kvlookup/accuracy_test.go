package kvlookup

import (
	"testing"
	"time"
)

func TestBanBackoffResetsAfterCorrectPredictions(t *testing.T) {
	c := newAccuracy()
	wrong := func(n int, now time.Duration) (ban time.Duration) {
		for range n {
			ban = max(ban, c.record("m", true, now))
		}
		return ban
	}
	if ban := wrong(minPredictions-1, 0); ban != 0 {
		t.Fatalf("banned for %v before there was evidence", ban)
	}
	if ban := wrong(1, 0); ban != firstBan || c.trusted("m", firstBan-1) || !c.trusted("m", firstBan) {
		t.Fatalf("banned for %v, want %v", ban, firstBan)
	}
	if ban := wrong(minPredictions, firstBan); ban != 2*firstBan {
		t.Errorf("banned for %v the second time, want twice as long", ban)
	}
	now := 10 * firstBan
	for range accuracyWindow {
		c.record("m", false, now)
	}
	if ban := wrong(accuracyWindow, now); ban != firstBan {
		t.Errorf("banned for %v after a good time, want %v", ban, firstBan)
	}
	if got := c.banned(now); len(got) != 1 || got[0] != "m" {
		t.Errorf("banned %v", got)
	}
}
