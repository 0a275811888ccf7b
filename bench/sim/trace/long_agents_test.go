package trace

import (
	"testing"
	"time"
)

// The sums are of turns that numpy drew with the published seeds.
func TestLongAgentsAreThoseOfThePublishedRuns(t *testing.T) {
	type sums struct{ agents, lastPrompts, outputs, pauseSeconds int }
	for _, want := range []sums{
		{60, 9_464_111, 532_019, 13_940},
		{90, 12_613_804, 752_615, 20_280},
		{120, 18_192_185, 1_003_273, 28_653},
		{180, 27_966_845, 1_464_363, 38_633},
		{240, 36_093_536, 2_093_550, 52_263},
		{300, 47_846_242, 2_618_591, 67_299},
	} {
		got := sums{agents: want.agents}
		for _, s := range LongAgents(LongAgentOptions{Agents: want.agents, Seed: PublishedSeed(want.agents)}).Sessions {
			got.lastPrompts += s.Requests[longAgentTurns-1].PromptTokens
			got.outputs += s.Requests[0].OutputTokens
			for _, r := range s.Requests[1:] {
				got.outputs += r.OutputTokens
				got.pauseSeconds += int((r.Think - generatorPause) / time.Second)
			}
		}
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestLongAgentsShareOnlyTheirSystemPrompt(t *testing.T) {
	s := LongAgents(LongAgentOptions{Agents: 2, Seed: 1, Ramp: time.Minute}).Sessions
	first, second, other := s[0].Requests[0], s[0].Requests[1], s[1].Requests[0]
	if common(first.Names, other.Names) != 23 || common(first.Names, second.Names) != len(first.Names) || s[1].Start != 30*time.Second {
		t.Errorf("two agents share %d units, and two turns %d of %d; the second starts at %v",
			common(first.Names, other.Names), common(first.Names, second.Names), len(first.Names), s[1].Start)
	}
}
