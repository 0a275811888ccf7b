package study

import (
	"fmt"

	"kvca/bench/report"
	"kvca/bench/rival"
	"kvca/bench/sim"
)

const (
	hybridIntro = `The model has linear attention (three groups to one, blocks of 512 tokens) or sliding windows (five groups of 1,024
tokens to one). A hit ends at a checkpoint, and checkpoints take room. KVCA is told what vLLM tells. Opponents with KV
events know each engine's true hit. Steps cost as much as with full attention.`
	hybridOverloadIntro = `The workload of the section "overload", on a model with linear attention.`
)

func layout(l sim.Layout) func(*setup) { return func(s *setup) { s.Layout = l } }

func hybrid(c *comparisons) {
	for _, row := range []struct {
		name string
		setup
	}{
		{"linear", agents.at(usualLoad).with(limit(2000), layout(sim.LinearAttention))},
		{"linear", conversations.at(usualLoad).with(limit(3000), layout(sim.LinearAttention))},
		{"linear", tenants.at(0.5).with(layout(sim.LinearAttention))},
		{"window", tenants.at(0.25).with(layout(sim.SlidingWindow))},
	} {
		s, withEvents := row.setup, row.setup.with(kvEvents)
		results := c.runPolicies(s, rival.Names())
		against := func(ours setup, name string, among func(string) bool) {
			best := results.best(meanLastToken, among)
			c.add(fmt.Sprintf("%s: from %s to %s", row.name, best, name), s.with(policy(best)), ours, promise{"mean last token", meanLastToken, 0.03, 0})
		}
		against(s, "cost", lacksEvents)
		against(withEvents, "cost with events", func(name string) bool { return name != "oracle" })
		c.add(row.name+": from the block map to events", s, withEvents, promise{"mean last token", meanLastToken, 0, 0})
		c.add(row.name+": answers have no cached tokens", s, s.with(noCachedTokens))
	}
}

func hybridOverload(r *runner, out *report.Writer) {
	linear := layout(sim.LinearAttention)
	t := newOverloadTable(r)
	best := t.bestFixed(linear, 11, 12, 14)
	s := busyAgents(40).with(linear)
	t.add("cost", s)
	s = s.with(sessionWait(hoursOfWait))
	ours := t.addWaiting(s)
	withEvents := t.add("cost with events", s.with(kvEvents))
	t.check("against the best fixed number", s, best, ours, 0.1)
	promise{"mean last token", meanLastToken, 0.03, 0}.check(&t.verdicts, "against ThunderAgent", t.run(s.with(policy(rival.ThunderAgentName))), ours)
	promise{"mean last token", meanLastToken, 0, 0}.check(&t.verdicts, "from the block map to events", ours, withEvents)
	t.check("no cached tokens in answers, against the best fixed number", s, best, t.add("cost, answers have no cached tokens", s.with(noCachedTokens)), 0.1)
	t.write(out)
}
