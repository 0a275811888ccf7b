package fleet_test

import (
	"slices"
	"testing"
	"time"

	"kvca/router"
	"kvca/router/internal/fleet"
	"kvca/router/internal/routertest"
	"kvca/state/cbr"
)

func TestSlotsAreLearnedFromASteadyQueue(t *testing.T) {
	type readings = [][2]int64 // running, waiting
	for name, c := range map[string]struct {
		readings readings
		want     int32
	}{
		"no queue":          {readings{{4, 0}, {4, 0}}, 0},
		"once":              {readings{{4, 9}}, 0},
		"steady, then idle": {readings{{4, 9}, {4, 2}, {0, 0}}, 4},
		"more ran later":    {readings{{4, 9}, {4, 2}, {5, 0}}, 0},
		"long prompts":      {readings{{30, 0}, {2, 5}, {2, 5}}, 0},
		"not confirmed":     {append(readings{{4, 9}, {4, 2}}, slices.Repeat(readings{{4, 0}}, fleet.SlotLifeReadings+1)...), 0},
		"confirmed":         {slices.Repeat(append(readings{{4, 9}, {4, 2}}, slices.Repeat(readings{{3, 0}}, fleet.SlotLifeReadings)...), 2), 4},
		"set up anew":       {append(readings{{30, 0}}, slices.Repeat(readings{{2, 5}}, fleet.FewerSlotsReadings)...), 2},
	} {
		b := router.NewBackend("a", 0)
		for _, r := range c.readings {
			b.SetQueue(r[0], r[1])
		}
		if got := int32(fleet.SlotCount(b)); got != c.want {
			t.Errorf("%s: %d slots, want %d", name, got, c.want)
		}
	}
}

func TestQueueBeforeAFullCacheTellsNoSlots(t *testing.T) {
	for _, c := range []struct {
		usage   float64
		running int64
		want    int32
	}{{0.98, 35, 0}, {0.75, 3, 0}, {0.75, 35, 35}} {
		b := router.NewBackend("a", 0)
		for range fleet.SlotReadings {
			b.SetUsage(c.usage, c.running)
			b.SetQueue(c.running, 10)
		}
		if got := int32(fleet.SlotCount(b)); got != c.want {
			t.Errorf("%+v: %d slots", c, got)
		}
	}
}

func TestPrefixIsCopiedWhenWaitingTakesLonger(t *testing.T) {
	for answerTime, wantCopy := range map[time.Duration]bool{200 * time.Millisecond: false, 30 * time.Second: true} {
		g, document := routertest.New(t, 3, nil), routertest.Text(0, 120_000)
		take := func(i int, d time.Duration) *router.Backend {
			ticket := g.MustRoute(routertest.Request(cbr.Bootstrap, document, routertest.Text(i, 100)))
			g.Clock += d
			ticket.Begin()
			ticket.Close()
			return ticket.Backend
		}
		holder := take(1, 2*time.Second) // the prefill
		holder.SetQueue(1, 1)
		holder.SetQueue(1, 1)
		take(2, answerTime)
		holder.SetBypass(2)
		if copied := take(3, 0) != holder; copied != wantCopy {
			t.Errorf("behind two answers of %v, with a prefill of 2 s: copied is %v", answerTime, copied)
		}
	}
}
