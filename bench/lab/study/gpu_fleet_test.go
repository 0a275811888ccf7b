package study

import (
	"testing"

	"kvca/bench/lab/report"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestFleetRunIsJudgedByItsTurnsAndHits(t *testing.T) {
	run := fleetRun{router: llmdRouter, real: fleetFigures{turn: 10, hitRate: 0.8}}
	for got, broken := range map[fleetFigures]bool{
		{turn: 8.1, hitRate: 0.86}: false, {turn: 7.9, hitRate: 0.8}: true, {turn: 12.1, hitRate: 0.8}: true, {turn: 10, hitRate: 0.72}: true,
	} {
		var out report.Writer
		if run.check(&out, got); out.Broken != broken {
			t.Errorf("%+v: %s", got, &out)
		}
	}
}

func TestOtherSeedsDrawOtherAgentsForTheGPUFleet(t *testing.T) {
	r := newRunner(t.Context(), excerpts)
	if got := r.run(gpuFleet(2)); got[0].Requests != 40 || got[0].AnswerS == got[1].AnswerS {
		t.Errorf("two seeds give %+v and %+v", got[0], got[1])
	}
}

// make gpu-fleet replays all runs. These two have a busy tier, and a router that has to see it.
func TestStudyTwoRunsOfTheGPUFleetAreReplayedWithinTheirBounds(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, run := range []fleetRun{fleetRuns[2], fleetRuns[6]} {
		got, err := run.replay(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var out report.Writer
		if run.check(&out, got); out.Broken {
			t.Error(&out)
		}
	}
}
