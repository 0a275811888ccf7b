package study

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/router/policy"
)

// times is a sample of one seed with these mean seconds to the last and the first token.
func times(lastToken, ttft float64) sample {
	return sample{{AnswerS: lastToken, TTFT: sim.Distribution{Mean: ttft}}}
}

func missesGoal(out *report.Writer) bool { return strings.Contains(out.String(), "goal missed") }

func TestBestOpponentIsNoneOfOursAndHasAllSeeds(t *testing.T) {
	twice := func(s sample) sample { return slices.Concat(s, s) }
	k := ranking{
		"cost": twice(times(1, 1)), "oracle": twice(times(1, 1)), "dynamo-events": twice(times(2, 2)),
		"aibrix": times(2, 2), "smg": twice(times(4, 3)), "least-request": twice(times(3, 4)),
	}
	got := []string{k.best(meanLastToken, hasEvents), k.best(meanLastToken, lacksEvents), k.best(meanTTFT, lacksEvents)}
	if want := []string{"dynamo-events", "least-request", "smg"}; !slices.Equal(got, want) {
		t.Errorf("best %v, want %v", got, want)
	}
}

func TestFinalistsLeadInEitherTime(t *testing.T) {
	k := ranking{
		"cost": times(20, 9), "two-phase": times(1, 1), "dynamo-events": times(8, 1), "llm-d-precise": times(9, 1),
		"smg": times(10, 5), "llm-d": times(10.1, 4), "dynamo": times(10.2, 2), "aibrix": times(30, 1),
		"p2c": times(10.3, 3), "least-request": times(10.4, 9),
	}
	if got, want := k.finalists(), []string{"aibrix", "cost", "dynamo", "dynamo-events", "least-request", "llm-d", "smg"}; !slices.Equal(got, want) {
		t.Errorf("finalists %v, want %v", got, want)
	}
	k["least-request"] = times(11, 9)
	if slices.Contains(k.finalists(), "least-request") {
		t.Error("least-request is a finalist 10 % behind the best")
	}
}

func TestChecksAgainstOpponents(t *testing.T) {
	k := ranking{"least-request": times(10, 0.6), "smg": times(20, 0.5)}
	recorded := conversations.at(usualLoad)
	for name, c := range map[string]struct {
		s      setup
		ours   sample
		missed bool
	}{
		"near both":                           {longAnswers, times(10.2, 0.54), false},
		"last token 4 % later":                {longAnswers, times(10.4, 0.5), true},
		"later first token made up for":       {longAnswers, times(9.5, 1), false},
		"made up for against the slow one":    {longAnswers, times(9.9, 1), true},
		"recorded and ahead":                  {recorded, times(10, 0.47), false},
		"recorded and level, whatever gained": {recorded, times(5, 0.5), true},
		"recorded with a tier and level":      {recorded.with(cpuTier(4)), times(10, 0.5), false},
		"unstreamed":                          {recorded.with(func(s *setup) { s.Unstreamed = true }), times(10, 10), false},
	} {
		var out report.Writer
		k.check(&out, "cost", c.s, c.ours)
		if missesGoal(&out) != c.missed || out.Broken {
			t.Errorf("%s: want missed %v, and no failure:\n%s", name, c.missed, &out)
		}
	}
}

func TestRecordedTraceHasTwoGoalsForTheFirstToken(t *testing.T) {
	k := ranking{"llm-d-affinity": times(10, 1)}
	for ttft, missed := range map[float64]int{0.9: 0, 1: 1, 1.05: 2} {
		var out report.Writer
		k.check(&out, "cost", conversations.at(usualLoad), times(10, ttft))
		if strings.Count(out.String(), "goal missed") != missed {
			t.Errorf("a mean TTFT of %v s against 1 s: want %d goals missed:\n%s", ttft, missed, &out)
		}
	}
}

func TestOpponentsTableLeadsWithTheLastToken(t *testing.T) {
	var out report.Writer
	compareAll(newRunner(t.Context(), excerpts), &out, longAnswers.with(limit(20)))
	text := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{"| policy | mean last token, s |", "| least-request |", ": cost against ", "against the oracle: mean last token"} {
		if !strings.Contains(text, want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
}

func TestAnswerSetupsHaveAWorkloadForEachSeed(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, s := range answerSetups {
		first, second := generateAnswers(traceKey{workload: s.workload, limit: s.limit, seed: 1}), generateAnswers(traceKey{workload: s.workload, limit: s.limit, seed: 2})
		if first == nil || first.Sessions[0].Requests[0].OutputTokens == second.Sessions[0].Requests[0].OutputTokens {
			t.Errorf("%v: no workload, or the same for two seeds", s)
		}
	}
}

func TestEveryRuleHasItsWorkloadOrItsTest(t *testing.T) {
	var tests []byte
	files, _ := filepath.Glob("../../../router/*/*_test.go")
	for _, file := range append(files, "../../sim/burst_test.go") {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		tests = append(tests, text...)
	}
	var listed []string
	for _, n := range needs {
		listed = append(listed, n.rule)
		if n.setup.workload == "" && !bytes.Contains(tests, []byte("func "+n.test+"(")) {
			t.Errorf("%s has no workload, and there is no test %q", n.rule, n.test)
		}
	}
	if !slices.Equal(listed, policy.CostRules()) {
		t.Errorf("the study has the rules %v, want %v", listed, policy.CostRules())
	}
}
