package finding

import (
	"fmt"
	"math"
	"testing"

	"kvca/proxy/backend"
	"kvca/proxy/internal/accounting"
	stats "kvca/proxy/internal/backendstats"
)

// tenFirstTokens counts streams with that time to the first token, or none for 0.
func tenFirstTokens(ms int64) *stats.Tally {
	if ms == 0 {
		return new(stats.Tally)
	}
	return &stats.Tally{stats.Slices: 6, stats.FirstTokens: 10, stats.FirstTokenMicros: 10_000 * ms, stats.FirstTokenLogs: int64(1000 * math.Log(1000*float64(ms)))}
}

func TestSlowEngineNeedsMostAnswersAndBothHalvesOfTheMinute(t *testing.T) {
	for name, c := range map[string]struct {
		own, others [2]int64 // ms in the earlier and the recent half
		answers     int64    // streamed or not
		findings    int
	}{
		"slow throughout":                {[2]int64{900, 900}, [2]int64{50, 50}, 20, 1},
		"chats gather as a batch begins": {[2]int64{900, 900}, [2]int64{50, 0}, 20, 0},
		"the batch has just begun":       {[2]int64{50, 9000}, [2]int64{50, 50}, 20, 0},
		"few answers are streams":        {[2]int64{900, 900}, [2]int64{50, 50}, 200, 0},
		"its backlog has ended":          {[2]int64{60_000, 50}, [2]int64{50, 50}, 20, 0},
	} {
		backends := make([]Backend, 3)
		for i, halves := range [][2]int64{c.own, c.others, c.others} {
			backends[i].Status = &backend.Status{ID: fmt.Sprint(i)}
			backends[i].Minute[stats.Answers] = c.answers
			backends[i].Minute.Add(tenFirstTokens(halves[0]))
			backends[i].Minute.AddRecent(tenFirstTokens(halves[1]))
		}
		if found := slowEngines(backends, nil); len(found) != c.findings {
			t.Errorf("%s: got %+v", name, found)
		}
	}
}

func TestSlowEngineBesidePrioritiesMustAlsoFinishLess(t *testing.T) {
	engine := func(ms, active, tokens int64) Backend {
		b := Backend{Status: &backend.Status{Models: []string{"m"}, Active: active}, Minute: stats.Tally{stats.ComputedTokens: tokens}}
		b.Minute.Add(tenFirstTokens(ms))
		b.Minute.AddRecent(tenFirstTokens(ms))
		return b
	}
	paces := []Pace{{Pace: accounting.Pace{Pair: accounting.Pair{Model: "m"}, BesideLower: true}}}
	for name, c := range map[string]struct {
		suspect  Backend
		findings int
	}{
		"throttled":               {engine(900, 4, 200), 1},
		"full of the batch":       {engine(900, 30, 1000), 0},
		"being emptied for chats": {engine(900, 1, 200), 0},
	} {
		if found := slowEngines([]Backend{c.suspect, engine(50, 4, 1000)}, paces); len(found) != c.findings {
			t.Errorf("%s: got %+v", name, found)
		}
	}
}
