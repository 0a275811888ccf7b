package study

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/report"
	"kvca/bench/sim"
	"kvca/bench/trace"
	"kvca/router"
	"kvca/state/ring"
)

// agentsAsRecorded are the agent sessions with their whole pauses, nights included.
func agentsAsRecorded() workload {
	w := agents()
	w.description = "the agent sessions in their recorded order and with their whole pauses"
	w.open = func(path string, _ uint64, limit int) (*trace.Trace, error) {
		return trace.Open(path, trace.Options{Limit: limit})
	}
	return w
}

// editedAgents are the agent sessions with each request edited; n numbers the requests.
func editedAgents(says string, edit func(r *trace.Request, n uint64)) workload {
	w := agents()
	open := w.open
	w.description = says
	w.open = func(path string, seed uint64, limit int) (*trace.Trace, error) {
		t, err := open(path, seed, limit)
		if err != nil {
			return nil, err
		}
		n := uint64(0)
		for _, s := range t.Sessions {
			for i := range s.Requests {
				n++
				s.Requests[i].Names = slices.Clone(s.Requests[i].Names)
				edit(&s.Requests[i], n)
			}
		}
		return t, nil
	}
	return w
}

// shareSystemPrompt makes the first 30 kB of all prompts the same.
func shareSystemPrompt(r *trace.Request, _ uint64) {
	for i := range min(len(r.Names), 30_000/trace.BytesPerToken/trace.UnitTokens) {
		r.Names[i] = ring.Mix(uint64(i) + 1)
	}
}

// changeFirstLine makes each prompt differ from its start.
func changeFirstLine(r *trace.Request, n uint64) {
	for i := range r.Names {
		r.Names[i] = ring.Mix(r.Names[i] + n)
	}
}

// agentCase is so many sessions of a workload side by side, on the 70b profile.
func agentCase(workload string, sessions float64, requests int) Case {
	c := place{"agent", "70b"}.copes("cost")
	c.Source = Source{Workload: workload, Rate: sessions, Limit: requests}
	return c
}

func (c Case) with(edit func(*sim.Config)) Case {
	c.Config.Router = router.DefaultConfig()
	edit(&c.Config)
	return c
}

// gain is a mechanism, and a case without and with it.
type gain struct {
	mechanism     string
	without, with Case
}

func gains() []gain {
	off := func(mechanism string, c Case, edit func(*sim.Config)) gain { return gain{mechanism, c.with(edit), c} }
	noSessions := func(c *sim.Config) { c.NoSessions = true }
	fewSlots := place{"tenants-20", "70b"}.copes("cost").with(func(c *sim.Config) { c.Profile.MaxSeqs = 12 })
	fewSlots.Source.Rate = 3
	list := []gain{
		off("all that knows sessions", agentCase("agent-recorded", 16, 3000), noSessions),
		off("all that knows sessions", agentCase("agent-recorded", 40, 6000), noSessions),
		off("all that knows sessions", agentCase("agent-recorded", 64, 6000), noSessions),
		off("new sessions go where least lives", agentCase("agent-recorded", 40, 6000), func(c *sim.Config) { c.Router.Cost.Resident = 0 }),
		off("a team spreads over idle engines", agentCase("agent-team", 8, 3000), func(c *sim.Config) { c.Router.Cost.Occupied = 0 }),
		off("engines' queues count, at 12 slots", fewSlots, func(c *sim.Config) { c.Router.Cost.SlotWait = 0 }),
		{"a line that changes each turn is dropped", agentCase("agent-stamped", 16, 3000), agentCase("agent", 16, 3000)},
	}
	for _, load := range []float64{1.25, 2} {
		for _, wait := range []time.Duration{30 * time.Second, 10 * time.Minute} {
			c := place{"agent", "70b"}.under("cost", load).with(func(c *sim.Config) { c.MaxActive, c.QueueWait = 4, wait })
			name := fmt.Sprintf("warm first at %g times saturation, `--max-active 4 --queue-wait %v`", load, wait)
			list = append(list, off(name, c, func(c *sim.Config) { c.QueueWait = 0 }))
		}
	}
	return list
}

var sessionTime = Metric{"mean length of a session, s", func(r *sim.Result) float64 { return r.SessionS }, digits3}

func sessions() Experiment {
	e := Experiment{Name: "sessions", Question: "What does each mechanism for sessions and queues gain?"}
	for _, g := range gains() {
		e.Cases = append(e.Cases, g.without, g.with)
	}
	e.Show = func(page *Page, r *Results) {
		page.Say("Each row switches one mechanism off, on one node and the 70b profile. The load is agent sessions side by side, or " +
			"conversations a second. Agents run in a closed loop, so shorter sessions mean more throughput. No request times out in the " +
			"simulated queue; the product answers 429 after `--queue-wait`. The section \"nodes\" has agents on eight nodes.")
		t := &report.Table{Header: []string{
			"mechanism", "workload", "load", "mean TTFT, s: without", "with", "change", "p99 TTFT", "hit rate: without", "with", "length of a session",
		}}
		for _, g := range gains() {
			without, with := r.Of(g.without), r.Of(g.with)
			tail, _, _ := with.change(without, ttftP99)
			length, _, _ := with.change(without, sessionTime)
			t.Add(g.mechanism, g.without.Source.Workload, number(g.with.Source.Rate), without.Cell(ttftMean), with.Cell(ttftMean),
				changeCell(with, without), percent(tail), decimals3(without.Mean(hitRate)), decimals3(with.Mean(hitRate)), percent(length))
		}
		page.Table(t)
	}
	return e
}
