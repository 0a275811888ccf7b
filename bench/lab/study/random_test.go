package study

import (
	"context"
	"slices"
	"strings"
	"testing"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// matchOf has a seed for each ratio.
func matchOf(ratios ...float64) (m match) {
	for _, ratio := range ratios {
		m.ours = append(m.ours, &sim.Result{AnswerS: ratio})
		m.theirs = append(m.theirs, &sim.Result{AnswerS: 1})
	}
	return m
}

func TestRandomDrawsAreCheckedByMeanLossesAndWorst(t *testing.T) {
	for _, c := range []struct {
		usual  float64
		worst  []float64
		missed []string
	}{
		{0.95, []float64{1.02, 1.01}, nil},
		{0.95, []float64{1.09, 1.04}, []string{"at most 1.03"}},
		{0.985, []float64{1, 1}, []string{"geometric mean"}},
		{0.95, []float64{1.04, 1.04, 1.04}, []string{"3 of 41 draws", "at most 1.03"}},
		{0.95, []float64{1.11}, []string{"at most 1.10", "at most 1.03"}},
	} {
		matches := slices.Repeat([]match{matchOf(c.usual)}, 38)
		for _, ratio := range c.worst {
			matches = append(matches, matchOf(ratio))
		}
		var out report.Writer
		reportMatches(&out, matches, randomGoals)
		missed := slices.DeleteFunc(strings.Split(out.String(), "\n"), func(line string) bool { return !strings.Contains(line, "goal missed") })
		if !slices.EqualFunc(missed, c.missed, strings.Contains) {
			t.Errorf("want only %q missed:\n%s", c.missed, &out)
		}
	}
}

func TestDrawGetsMoreSeedsWhileTheyDisagree(t *testing.T) {
	for _, c := range []struct {
		ratios  []float64
		settled bool
	}{
		{[]float64{1}, false},
		{[]float64{0.8, 0.81}, true},
		{[]float64{1.2, 1.21}, false},
		{slices.Repeat([]float64{1.2, 1.21}, leastSeedsOfLoss/2), true},
		{[]float64{1, 1.1}, false},
		{[]float64{0.7, 0.9}, false},
		{slices.Repeat([]float64{0.5, 1.5}, mostMatchSeeds/2), true},
	} {
		if got := matchOf(c.ratios...).isSettled(); got != c.settled {
			t.Errorf("%v: settled is %v", c.ratios, got)
		}
	}
}

func TestEveryDrawIsAValidFleetAndEveryVariantIsDrawn(t *testing.T) {
	fleets := ""
	for number := range uint64(reportedDraws) {
		d := drawSetup(firstReportedDraw + number)
		if err := d.Validate(); err != nil {
			t.Errorf("draw %d: %v", d.draw, err)
		}
		fleets += d.fleet
	}
	if experts := strings.Count(fleets, "experts"); experts != reportedDraws/2 || !strings.Contains(fleets, "drafts") {
		t.Errorf("%d draws have experts: want half of all, and some with drafts", experts)
	}
	for _, v := range slices.Concat(variants...) {
		if !strings.Contains(fleets, v.name) {
			t.Errorf("no reported draw has %s", v.name)
		}
	}
}

func TestDrawIsPlayedAtItsLoadAndComparedOnOtherSeeds(t *testing.T) {
	longtest.SkipIfShort(t)
	r := newRunner(t.Context(), Options{Seeds: 1})
	m := r.playDraw(drawSetup(6))
	if err := context.Cause(r.ctx); err != nil {
		t.Fatal(err)
	}
	got := m.theirs[0]
	running := float64(got.Requests) * got.AnswerS / got.VirtualS / float64(m.Backends)
	if got.Seed == 1 || got.Policy != m.opponent || m.ours[0].Policy != "cost" || running < m.running/2 || running > 2*m.running {
		t.Errorf("%s ran %.1f requests on an engine with seed %d, want about %.1f", got.Policy, running, got.Seed, m.running)
	}
}
