package finding

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/status/accounting"
	stats "kvca/proxy/status/backendstats"
)

// tenFirstTokens returns a tally of ten streams with the given time to first token, or an empty one
// for 0.
func tenFirstTokens(ms int64) *stats.Tally {
	if ms == 0 {
		return new(stats.Tally)
	}
	return &stats.Tally{stats.Slices: 6, stats.FirstTokens: 10, stats.FirstTokenMicros: 10_000 * ms, stats.FirstTokenLogs: int64(1000 * math.Log(1000*float64(ms)))}
}

func TestSlowEngineNeedsMostAnswersAndBothHalvesOfTheMinute(t *testing.T) {
	for name, c := range map[string]struct {
		own, others [2]int64 // ms in the earlier and the recent half of the minute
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

func TestSlowEngineWithMixedPrioritiesAlsoNeedsLowerThroughput(t *testing.T) {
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

func TestTimePerTokenIsJudgedByTheGoalOrElseTheUsualTime(t *testing.T) {
	for name, c := range map[string]struct {
		ms, usual, goal    time.Duration
		tokens             int64
		lower, batch, auto bool
		kind, says         string
	}{
		"crawling":              {ms: 400, usual: 30, tokens: 900, kind: SlowTokens, says: "m for chat take 400 ms for each token, against 30 ms"},
		"only busy":             {ms: 110, usual: 30, tokens: 900},
		"quicker than a reader": {ms: 60, usual: 6, tokens: 900},
		"slow hardware":         {ms: 400, usual: 300, tokens: 900, lower: true},
		"never seen alone":      {ms: 280, tokens: 900, lower: true, kind: SlowTokens, says: "Set --max-active auto"},
		"a batch":               {ms: 400, usual: 30, tokens: 900, batch: true},
		"few tokens that crawl": {ms: 1500, goal: 80, tokens: 40, kind: TokenGoalMissed},
		"a short pause":         {ms: 150, usual: 30, tokens: 110},
		"a generous goal":       {ms: 400, usual: 30, goal: 500, tokens: 900},
		"a goal nearly met":     {ms: 92, usual: 30, goal: 80, tokens: 900},
		"a goal out of reach":   {ms: 40, usual: 30, goal: 10, tokens: 900, kind: TokenGoalMissed, says: "a token took 30 ms"},
		"a goal without auto":   {ms: 120, goal: 80, tokens: 900, lower: true, kind: TokenGoalMissed, says: "Set --max-active auto"},
		"a goal under auto":     {ms: 120, goal: 80, tokens: 900, lower: true, auto: true, kind: TokenGoalMissed, says: "Add engines"},
	} {
		measured := accounting.Pace{
			Pair: accounting.Pair{Tenant: "chat", Model: "m"}, Tokens: c.tokens,
			TimePerToken: c.ms * time.Millisecond, Usual: c.usual * time.Millisecond, BesideLower: c.lower,
		}
		found := Diagnose(&Fleet{IsAuto: c.auto, Paces: []Pace{{Pace: measured, Goal: c.goal * time.Millisecond, IsBatch: c.batch}}})
		kinds := ""
		for _, f := range found {
			kinds += f.Kind
		}
		if kinds != c.kind || !strings.Contains(fmt.Sprint(found), c.says) {
			t.Errorf("%s: got %+v", name, found)
		}
	}
}

func TestSlowTokensAreNotReportedIfAnotherFindingExplainsThem(t *testing.T) {
	f := Fleet{Overloads: []ModelSessions{{Model: "thrashing"}}, Backends: []Backend{{Status: &backend.Status{ID: "a", Models: []string{"throttled"}}}}}
	for _, model := range []string{"thrashing", "throttled", "unexplained"} {
		f.Paces = append(f.Paces, Pace{Pace: accounting.Pace{Pair: accounting.Pair{Model: model}, Tokens: 900, TimePerToken: time.Second, Usual: time.Millisecond}})
	}
	if found := slowTokens(&f, []Finding{{Backend: "a"}}); len(found) != 1 || found[0].Model != "unexplained" {
		t.Errorf("got %+v", found)
	}
}
