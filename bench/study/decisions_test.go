package study

import (
	"fmt"
	"hash/fnv"
	"os"
	"testing"

	"kvca/bench/sim"
	"kvca/bench/simtest/longtest"
)

// The times and hits of all answers follow from the decisions, so one other decision changes the digest.
func TestDecisionsAreThoseThatWereRecorded(t *testing.T) {
	longtest.SkipIfShort(t)
	r := newRunner(t.Context(), Options{
		Seeds: 1, Conversations: "../trace/testdata/mooncake_conversation.jsonl.gz", Agents: "../trace/testdata/agent_sessions.jsonl.gz",
	})
	few := agents.at(usualLoad).with(limit(1500))
	got := ""
	for _, s := range []setup{
		few, few.with(eightNodes), few.with(kvEvents), few.with(cpuTier(4)), few.with(layout(sim.LinearAttention)),
		few.with(func(s *setup) { s.PrefillEngines = 2 }), few.with(func(s *setup) { s.Slower = 3 }),
		busyAgents(40).with(limit(1500)), busyAgents(40).with(limit(1500), sessionWait(hoursOfWait)),
		conversations.at(usualLoad).with(limit(1500)), longAnswers.with(limit(500)), answerSetups[6],
		slotSetups()[0], slotSetups()[3], slotSetups()[1].with(eightNodes),
		place{"burst", "70b"}.play(1, 0).with(eightNodes), place{"agent-team", "70b"}.play(8, 1000),
		place{"short-answers", "70b"}.play(12, 0).with(func(s *setup) { s.MaxActive = 2 }),
	} {
		digest := fnv.New64a()
		s.OnAnswer = func(a sim.Answer) { fmt.Fprint(digest, a) }
		s.Seed = 1
		if _, err := r.simulate(s); err != nil {
			t.Fatal(err)
		}
		got += fmt.Sprintf("%v: %x\n", s, digest.Sum64())
	}
	want, err := os.ReadFile("testdata/decisions.txt")
	if err != nil || got != string(want) {
		t.Errorf("error %v; the digests are\n%swant\n%s", err, got, want)
	}
}
