package study

import (
	"math"

	"kvca/bench/report"
	"kvca/bench/sim"
	"kvca/router"
)

// splitLoss is how much longer clients may wait where the cost decides than without splits.
const splitLoss = 0.01

// splitSetting is one fleet in three ways: splitting by cost, never, and without roles.
type splitSetting struct{ byCost, never, noRoles Case }

func splitSettings() (list []splitSetting) {
	conversation := place{"conversation", "70b"}.under("cost", 1)
	conversation.Source.Rate = 1
	for _, c := range []Case{agentCase("agent-recorded", 56, 6000), conversation} {
		for _, engines := range []int{1, 2} {
			never := c.with(func(c *sim.Config) { c.PrefillEngines, c.Router.Split.Mode = engines, router.SplitNever })
			for _, rate := range []float64{1e9, 10e9, 50e9} {
				byCost := c.with(func(c *sim.Config) { c.PrefillEngines, c.Router.Split.TransferRate = engines, rate })
				list = append(list, splitSetting{byCost, never, c})
			}
		}
	}
	return list
}

var (
	answerTime    = Metric{"mean time to the last token, s", func(r *sim.Result) float64 { return r.AnswerS }, digits3}
	splitRequests = Metric{"requests split", func(r *sim.Result) float64 { return float64(r.Split) }, decimals(0)}
)

func split() Experiment {
	e := Experiment{Name: "split", Question: "What does it gain to compute prompts on engines of their own?"}
	for _, s := range splitSettings() {
		e.Cases = append(e.Cases, s.byCost, s.never, s.noRoles)
	}
	e.Show = func(page *Page, r *Results) {
		page.Say("Eight equal engines of the 70b profile, some of them for prefill; 56 agent sessions, or the conversations at their recorded " +
			"rate. \"Never\" is the same fleet without splits, whose prefill engines idle. \"No roles\" lets all eight take whole requests.")
		t := &report.Table{Header: []string{
			"workload", "prefill engines", "GB/s", splitRequests.Name, ttftMean.Name, "against never", "against no roles",
			answerTime.Name, "against never", "against no roles",
		}}
		worst := math.Inf(-1)
		for _, s := range splitSettings() {
			got, c := r.Of(s.byCost), &s.byCost.Config
			against := func(base Case, m Metric) float64 { return got.Mean(m)/r.Of(base).Mean(m) - 1 }
			worst = max(worst, against(s.never, ttftMean))
			t.Add(s.byCost.Source.Workload, c.PrefillEngines, number(c.Router.Split.TransferRate/1e9), got.Cell(splitRequests),
				got.Cell(ttftMean), percent(against(s.never, ttftMean)), percent(against(s.noRoles, ttftMean)),
				got.Cell(answerTime), percent(against(s.never, answerTime)), percent(against(s.noRoles, answerTime)))
		}
		page.Table(t)
		page.Judge(verdict(atMost(worst, splitLoss), "splitting by cost has at most 1 % more mean TTFT than the same fleet without splits",
			"the worst setting has %s", percent(worst)))
	}
	return e
}
