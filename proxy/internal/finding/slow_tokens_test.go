package finding

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/accounting"
)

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

func TestSlowTokensAreLeftToTheFindingThatHasTheirCause(t *testing.T) {
	f := Fleet{Overloads: []Overload{{Model: "thrashing"}}, Backends: []Backend{{Status: &backend.Status{ID: "a", Models: []string{"throttled"}}}}}
	for _, model := range []string{"thrashing", "throttled", "unexplained"} {
		f.Paces = append(f.Paces, Pace{Pace: accounting.Pace{Pair: accounting.Pair{Model: model}, Tokens: 900, TimePerToken: time.Second, Usual: time.Millisecond}})
	}
	if found := slowTokens(&f, []Finding{{Backend: "a"}}); len(found) != 1 || found[0].Model != "unexplained" {
		t.Errorf("got %+v", found)
	}
}
