package benchmark

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// two70B is the result of the check for two simulated 70B engines.
var two70B = fleet{
	engines: 2, ranks: 1, cacheTokens: 461_376, contextTokens: 131_072, prefillSpeed: 9300, decodeSpeed: 76, bytesPerToken: 4,
	overhead: 30 * time.Millisecond, sharedStep: 14 * time.Millisecond, hasCaches: true,
}

// lastNumber returns the number after the last mention of a flag.
func lastNumber(t *testing.T, text, flag string) int {
	t.Helper()
	found := regexp.MustCompile(`.*` + flag + ` (\d+)`).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("want %s in %q", flag, text)
	}
	n, err := strconv.Atoi(found[1])
	must(t, err)
	return n
}

func advisedDuration(t *testing.T, text string) time.Duration {
	t.Helper()
	return time.Duration(lastNumber(t, text, "--duration")) * time.Minute
}

func mustPlan(t *testing.T, p planner, duration time.Duration) *workload {
	t.Helper()
	w, _, err := p.plan(t.Context(), duration)
	must(t, err)
	return w
}

func TestShrunkLoadSuggestsADurationThatFillsTheCaches(t *testing.T) {
	p := planner{Load{Workload: "agents"}, two70B, 30 * time.Second}
	advised := advisedDuration(t, strings.Join(mustPlan(t, p, 0).warnings, ""))
	full := size{34, 16_000, 150}
	with, shorter, longer := mustPlan(t, p, advised), mustPlan(t, p, advised*8/10), mustPlan(t, p, 3*advised)
	if with.size != full || with.warnings != nil || shorter.size == full || longer.turns < 2*with.turns {
		t.Errorf("%v gives %v with %d turns, a fifth less %v, and thrice that %d turns", advised, with.size, with.turns, shorter.size, longer.turns)
	}
}

func TestLoadShrunkByTheContextAdvisesNoDuration(t *testing.T) {
	p := planner{Load: Load{Workload: "agents"}, fleet: two70B}
	p.fleet.contextTokens = 4096
	if warning := strings.Join(mustPlan(t, p, time.Hour).warnings, ""); !strings.Contains(warning, "allow no more") || strings.Contains(warning, "--duration") {
		t.Error(warning)
	}
}

func TestTooManySessionsOfATraceGetASuggestionThatFits(t *testing.T) {
	p := planner{Load: Load{Trace: openTrace(t, "../trace/testdata/agents_5.jsonl.gz"), Sessions: 100}, fleet: two70B}
	_, _, err := p.plan(t.Context(), 0)
	if err == nil {
		t.Fatal("the load is accepted")
	}
	for _, advice := range []string{err.Error(), strings.Join(mustPlan(t, p, 10*time.Hour).warnings, "")} {
		p.Sessions = lastNumber(t, advice, "--sessions")
		w := mustPlan(t, p, advisedDuration(t, advice))
		if fill := p.fleet.cacheFill(p.fleet.demandOf(w.clients(0, minTurns))); fill < 0.3 || fill > 0.8 {
			t.Errorf("%q fills %.2f of the caches", advice, fill)
		}
	}
}

func TestLoadIsSizedByTheCachesUnlessItIsGiven(t *testing.T) {
	for want, c := range map[string]struct {
		cacheTokens int
		load        Load
	}{
		"30 agents at once, with prompts of about 16000 tokens, responses of 150": {400_000, Load{Workload: "agents"}},
		"96 agents at once, with prompts of about 5000 tokens, responses of 700":  {400_000, Load{Workload: "agents", PromptTokens: 5000, AnswerTokens: 700}},

		"16 agents at once":  {0, Load{Workload: "agents"}},
		"want at most":       {400_000, Load{Workload: "agents", PromptTokens: 99_000}},
		"90 agents at once":  {400_000, Load{Workload: tooManyAgents}},
		"77 agents at once":  {400_000, Load{Workload: tooManyAgents, Sessions: 77}},
		"want cache_tokens":  {0, Load{Workload: tooManyAgents}},
		"want 1 to 4096":     {400_000, Load{Workload: tooManyAgents, PromptTokens: 100}},
		"batch of 278 texts": {0, Load{Workload: chatsAndBatch}},
	} {
		p := planner{Load: c.load, fleet: two70B}
		p.fleet.cacheTokens = c.cacheTokens
		w, _, err := p.plan(t.Context(), time.Hour)
		if err != nil {
			w = &workload{description: err.Error()}
		}
		if !strings.Contains(w.description, want) {
			t.Errorf("got %q, want %q", w.description, want)
		}
	}
}

func TestTooManyAgentsFit30MinutesOnFull70BCaches(t *testing.T) {
	mustPlan(t, planner{Load{Workload: tooManyAgents}, two70B, 10 * time.Second}, 30*time.Minute)
}

func TestTraceThatOverloadsTheEnginesSuggestsASessionCount(t *testing.T) {
	p := planner{Load: Load{Trace: openTrace(t, "../trace/testdata/mooncake_500.jsonl.gz")}, fleet: two70B}
	_, _, err := p.plan(t.Context(), 5*time.Minute)
	if err == nil {
		t.Fatal("the load is accepted")
	}
	p.Sessions = lastNumber(t, err.Error(), "--sessions")
	mustPlan(t, p, advisedDuration(t, err.Error()))
}

func TestTooManyAgentsWarnIfTheyFitTheCaches(t *testing.T) {
	for sessions, want := range map[int]bool{0: false, 4: true, 77: false} {
		w := mustPlan(t, planner{Load: Load{Workload: tooManyAgents, Sessions: sessions}, fleet: two70B}, 0)
		if strings.Contains(strings.Join(w.warnings, ""), "no overload") != want {
			t.Errorf("%d sessions: %q", sessions, w.warnings)
		}
	}
}
