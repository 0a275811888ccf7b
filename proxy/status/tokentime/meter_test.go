package tokentime

import (
	"testing"
	"time"
)

func TestMeterStartsWhereTheTokensAreKnown(t *testing.T) {
	type piece struct {
		tokens float64
		second time.Duration
	}
	for name, c := range map[string]struct {
		pieces          []piece
		counted, byText float64
		want            Later
	}{
		"a tool's name, and then its arguments": {[]piece{{0, 10}, {100, 12}}, 101, 100, Later{100, 2 * time.Second}},
		"an empty item, reasoning, and text":    {[]piece{{0, 10}, {1, 20}, {51, 21}}, 551, 51, Later{50, time.Second}},
		"token ids":                             {[]piece{{0, 10}, {0, 12}}, 101, 0, Later{100, 2 * time.Second}},
		"one piece":                             {[]piece{{100, 10}}, 120, 100, Later{}},
		"a count of 0":                          {[]piece{{1, 10}, {2, 11}}, 0, 2, Later{}},
	} {
		var m Meter
		var at time.Duration
		for _, p := range c.pieces {
			at = p.second * time.Second
			m.Add(p.tokens, at)
		}
		if got := m.Correct(c.counted, c.byText, at); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
