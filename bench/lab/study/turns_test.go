package study

import (
	"context"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// newTurnsRunner plays the whole recording of agents, and fails the test if a simulation does.
func newTurnsRunner(t *testing.T) *runner {
	r := newRunner(t.Context(), Options{Seeds: 1, Agents: "../../sim/trace/testdata/agent_sessions.jsonl.gz"})
	t.Cleanup(func() {
		if err := context.Cause(r.ctx); err != context.Canceled {
			t.Error(err)
		}
	})
	return r
}

// The studies play a small part of the sections on turns. Their bounds leave room for so few runs.

func TestStudyOverloadedAgentsGainMostOfTheFlagByDefault(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	r := newTurnsRunner(t)
	for _, f := range families {
		runs := f.runs([]int{78, 90, 102, 114}, shortAgents)
		auto := r.runAll(runs, autoWait)
		ofFlag, ofNone := auto.times(r.runAll(runs, sessionWait(minutesOfWait)), meanLastToken), auto.times(r.runAll(runs), meanLastToken)
		_, second := r.compareBursts(f.runs(burstLoads[:4], twoBursts))
		t.Logf("%s: %.2f times as long as with 4m, and %.2f times as with 0; a second burst %.2f times as with 4m", f.name, ofFlag, ofNone, second)
		if ofFlag > 1.4 || ofNone > 0.85 || second > goalOfFlag {
			t.Errorf("%s: want at most 1.4, 0.85 and %.2f", f.name, goalOfFlag)
		}
	}
}

func TestStudyDefaultLeavesAloneWhatHoldingCannotHelp(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	r := newTurnsRunner(t)
	for _, f := range families {
		draws, _ := r.playUnhelped(f, 1, 6)
		for _, d := range draws {
			if heldShare(d.auto) > mostHeldIfFit && r.fitsCaches(d.setup) || d.auto.AnswerS > 1.25*d.none.AnswerS {
				t.Errorf("%s, draw %d: %d turns are held, and answers take %.1f s against %.1f s", f.name, d.draw, d.auto.Held, d.auto.AnswerS, d.none.AnswerS)
			}
		}
	}
}

func TestStudyTurnsBeginInTimeAndOnlyWhereNeeded(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	newTurnsRunner(t).eachBurstRow(func(name string, _ burstRow, goals []goal) {
		for _, g := range goals {
			if !(g.got <= g.fault) { // also without a run
				t.Errorf("%s: %.3f %s, want at most %.2f", name, g.got, g.what, g.fault)
			}
		}
	})
}

func TestStudyFewerClientsGiveUpByDefault(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	r := newTurnsRunner(t)
	for _, f := range families {
		runs, clients := f.runs([]int{84, 120}, shortAgents), timeouts(mostlyHoldable...)
		gaveUp := func(s sample) (sum int) {
			for _, kind := range s.sumByTimeout() {
				sum += kind.GaveUp
			}
			return sum
		}
		if none, auto := gaveUp(r.runAll(runs, clients)), gaveUp(r.runAll(runs, clients, autoWait)); auto >= none {
			t.Errorf("%s: clients give up %d times by default, and %d times with 0", f.name, auto, none)
		}
	}
}

func TestSecondBurstHasItsOwnAgentsAndName(t *testing.T) {
	bursts := generateBursts(traceKey{limit: 2, seed: 1})
	first, second := bursts.Sessions[0].Requests[0], bursts.Sessions[bursts.Stages[0]].Requests[0]
	if first.Client != firstBurst || second.Client != secondBurst || first.Agent == second.Agent {
		t.Errorf("the bursts begin with agent %d of %q and agent %d of %q", first.Agent, first.Client, second.Agent, second.Client)
	}
}
