package session

import (
	"testing"
	"time"
)

// stay is a hold, and the answers that follow it.
type stay struct {
	held    time.Duration
	answers int
}

// playStays records a session of so many blocks, whose last stay begins at a time. It returns the session's next turn.
func playStays(table *Places, id uint64, blocks int, since time.Duration, stays ...stay) Place {
	p := running(id, 0, 0, blocks)
	p.Keep, p.Since = time.Hour, since
	for _, s := range stays {
		p.Stage, p.At = Waiting, since-s.held
		table.Record(p)
		p.At = since
		for range s.answers {
			for _, p.Stage = range []Stage{Running, Paused} {
				table.Record(p)
			}
			p.Turn++
		}
	}
	return p
}

func TestSessionThatLagsKeepsItsPlace(t *testing.T) {
	const hold, entered = 4 * time.Minute, time.Hour
	type resident struct {
		blocks int
		since  time.Duration
		stays  []stay
	}
	for name, c := range map[string]struct{ keeps, yields resident }{
		"without a lag, the larger one":        {resident{128, entered, []stay{{hold, 6}}}, resident{64, entered + time.Second, []stay{{0, 1}}}},
		"one that was held, although smaller":  {resident{64, entered, []stay{{hold, 5}}}, resident{128, entered, []stay{{0, 1}}}},
		"one whose last stay was short":        {resident{64, entered, []stay{{hold, 1}, {hold, 1}}}, resident{128, entered + time.Second, []stay{{hold, 1}}}},
		"of two that lag alike, the later one": {resident{64, entered + time.Second, []stay{{hold, 5}}}, resident{128, entered, []stay{{hold, 1}}}},
		"a good stay makes up for later holds": {resident{64, entered, []stay{{hold, 1}}}, resident{128, entered + time.Second, []stay{{0, 12}, {hold, 1}}}},
		"but not for ever":                     {resident{64, entered, []stay{{0, 500}, {4 * hold, 1}}}, resident{128, entered, []stay{{0, 1}}}},
	} {
		var table Places
		keeps := playStays(&table, 2, c.keeps.blocks, c.keeps.since, c.keeps.stays...)
		yields := playStays(&table, 1, c.yields.blocks, c.yields.since, c.yields.stays...)
		now := entered + time.Minute
		if table.UsageAhead(&keeps, now).Sessions != 0 || table.UsageAhead(&yields, now).Sessions != 1 {
			t.Errorf("%s does not keep its place", name)
		}
	}
}
