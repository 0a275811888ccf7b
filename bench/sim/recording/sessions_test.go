package recording

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"kvca/bench/sim/trace"
)

// loggedTurn is a row of a table with sessions and cached tokens. Its response has 256 tokens.
type loggedTurn struct {
	session       string
	input, cached int
}

func readTurns(t *testing.T, turns ...loggedTurn) *Recording {
	t.Helper()
	table := "timestamp,prompt_tokens,completion_tokens,session_id,cached_tokens\n"
	for i, turn := range turns {
		table += fmt.Sprintf("%.3f,%d,256,%s,%d\n", midnight+10.123*float64(i), turn.input, turn.session, turn.cached)
	}
	return mustRead(t, table, Options{})
}

func TestTurnsStayJoinedWhereTheirEngineHadNothingCached(t *testing.T) {
	r := readTurns(t, loggedTurn{"a", 10_240, 0}, loggedTurn{"a", 11_264, 0}, loggedTurn{"a", 12_288, 10_496}, loggedTurn{"a", 13_312, 0})
	for i, l := range r.Lines[1:] {
		if before := r.Lines[i]; sharedTokens(before, l) != before.Input+before.Output || l.After != before.ID {
			t.Errorf("turn %d shares %d tokens with the one before it: %+v", i+1, sharedTokens(before, l), l)
		}
	}
	if len(r.Caveats) > 0 {
		t.Errorf("the caveats are %q", r.Caveats)
	}
}

func TestCachedTokensRevealASharedSystemPrompt(t *testing.T) {
	l := readTurns(t,
		loggedTurn{"a", 10_240, 2048}, loggedTurn{"b", 5120, 2048}, loggedTurn{"", 3000, 2048}, loggedTurn{"a", 11_264, 0},
		loggedTurn{"b", 4096, 2048}, // its client has dropped old messages
	).Lines
	for i, other := range l[1:] {
		if shared := sharedTokens(l[0], other); shared != 2048 && i != 2 {
			t.Errorf("line %d shares %d tokens with the first, want 2048", i+1, shared)
		}
	}
}

func TestEndingsThatAClientAlwaysChangesAreNotRepeated(t *testing.T) {
	l := readTurns(t, loggedTurn{"a", 10_240, 0}, loggedTurn{"a", 11_264, 10_240}, loggedTurn{"a", 12_288, 10_496}, loggedTurn{"a", 13_312, 12_288}).Lines
	for i, turn := range l[1:] {
		if shared := sharedTokens(l[i], turn); shared != turn.Cached {
			t.Errorf("turn %d shares %d tokens with the one before it, want %d", i+1, shared, turn.Cached)
		}
	}
}

func TestCachedTokensSeparateAnAgentsTurnsFromItsSubAgents(t *testing.T) {
	l := readTurns(t, loggedTurn{"a", 20_480, 0}, loggedTurn{"a", 4096, 0}, loggedTurn{"a", 22_528, 20_736}, loggedTurn{"a", 5120, 4352}).Lines
	if agent, subAgent := sharedTokens(l[0], l[2]), sharedTokens(l[1], l[3]); agent != 20_736 || subAgent != 4352 || sharedTokens(l[2], l[3]) > 0 {
		t.Errorf("the agent repeats %d tokens, and its sub-agent %d", agent, subAgent)
	}
}

func TestPrefixesOfSingleTurnSessionsAreGuessedFromCachedTokens(t *testing.T) {
	r := readTurns(t, loggedTurn{"a", 10_240, 0}, loggedTurn{"b", 11_264, 10_496})
	if shared := sharedTokens(r.Lines[0], r.Lines[1]); shared != 10_496 || !slices.Contains(r.Caveats, CaveatUpperBound) {
		t.Errorf("%d tokens are shared, and the caveats are %q", shared, r.Caveats)
	}
}

func TestTurnWithoutAPromptContinuesOneThatHasIt(t *testing.T) {
	first := fmt.Sprintf(`{"timestamp":"2026-01-31T09:30:00.250Z","session_id":"a","messages":[{"role":"user","content":%q}],"prompt_tokens":2048,"completion_tokens":256}`,
		strings.Repeat("word ", 1640))
	second := `{"timestamp":"2026-01-31T09:30:10.130Z","session_id":"a","prompt_tokens":4096,"completion_tokens":256}`
	if l := mustRead(t, first+"\n"+second+"\n", Options{}).Lines; sharedTokens(l[0], l[1]) < 2048 || l[1].After != l[0].ID {
		t.Errorf("the turns are %+v and %+v", l[0], l[1])
	}
}

func TestAgentTurnsThatAreLeftOutAreCounted(t *testing.T) {
	var file string
	for _, tokens := range []int{6400, 19_200} {
		file += fmt.Sprintf(`{"s":"a","t":0,"in":%d,"out":10,"m":"m","h":[[1,%d]]}`+"\n", tokens, tokens/64)
	}
	r := mustRead(t, file, Options{Options: trace.Options{MaxTokens: 10_000}})
	wantWarnings(t, r, "1 of 2 requests, with 75 % of the prompt tokens, are left out", "up to 19210")
	if !slices.Contains(r.Caveats, CaveatMissing) {
		t.Errorf("the caveats are %q", r.Caveats)
	}
	if _, err := read(strings.NewReader(file), 0, Options{Options: trace.Options{MaxTokens: 1000}}); err == nil || !strings.Contains(err.Error(), "all have over 1000 tokens") {
		t.Errorf("without a turn that fits: %v", err)
	}
}
