package study

import (
	"time"

	"kvca/bench/report"
	"kvca/bench/sim"
)

// longerAgentTTFT is how much longer agents may wait behind eight nodes than behind one.
const longerAgentTTFT = 0.03

// agentNodeCases are where one node is compared with eight. Each begins with a burst: all
// sessions send their first prompt at once.
func agentNodeCases() []Case {
	list := []Case{agentCase("agent-recorded", 56, 3000), agentCase("agent", 32, 3000)}
	for i := range list {
		list[i].Config.Window = 10 * time.Minute
	}
	return list
}

var ttftFirstWindow = Metric{"sum of TTFT in the first ten minutes, s", func(r *sim.Result) float64 {
	if len(r.Windows) == 0 {
		return 0
	}
	return r.Windows[0].TTFTMean * float64(r.Windows[0].Requests)
}, digits3}

func showAgentNodes(page *Page, r *Results) {
	page.Say("Agent sessions on the 70b profile. All send their first prompt in the same millisecond.")
	t := &report.Table{Header: []string{"workload", "sessions", "nodes", ttftMean.Name, ttftFirstWindow.Name, hitRate.Name, kept.Name}}
	var verdicts []Verdict
	for _, c := range agentNodeCases() {
		for _, nodes := range []int{1, 8} {
			s := r.Of(c.on(nodes))
			t.Add(c.Source.Workload, number(c.Source.Rate), nodes, s.Cell(ttftMean), s.Cell(ttftFirstWindow), s.Cell(hitRate), s.Cell(kept))
		}
		whole, _, _ := r.Of(c.on(8)).change(r.Of(c), ttftMean)
		early, _, _ := r.Of(c.on(8)).change(r.Of(c), ttftFirstWindow)
		verdicts = append(verdicts, verdict(atMost(max(whole, early), longerAgentTTFT), "agents wait at most 3 % longer behind eight nodes",
			"%s: %s in all, %s in the first ten minutes", c.Source.Workload, percent(whole), percent(early)))
	}
	page.Table(t)
	page.Judge(verdicts...)
}
