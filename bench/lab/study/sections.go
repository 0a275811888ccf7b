package study

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/bench/sim/rival"
	"kvca/bench/sim/trace"
	"kvca/router/reserve"
)

// sections are all there are, in the report's order.
var sections = []section{
	{"opponents", opponentsIntro, opponents},
	{"answers", answersIntro, answers},
	{"random", randomIntro, random},
	{"random-hybrids", randomHybridsIntro, randomHybrids},
	{"random-idle", randomIdleIntro, randomIdle},
	{"steps", stepsIntro, steps},
	{"rules", rulesIntro, rules},
	{"unstreamed", unstreamedIntro, compare(unstreamed)},
	{"precise", "What are KV events worth where caches are short? Every node has an engine's changes one hop later.", compare(precise)},
	{"sessions", "What does each mechanism for sessions and queues gain? No request times out in the simulated queue.", compare(sessions)},
	{"overload", overloadIntro, overload},
	{"mixed", mixedIntro, mixed},
	{"shared-fleet", sharedFleetIntro, sharedFleet},
	{"auto", autoIntro, autoAlone},
	{"session-wait", sessionWaitIntro, compare(sessionWaitElsewhere)},
	{"turns", turnsIntro, turns},
	{"turns-early", turnsEarlyIntro, turnsEarly},
	{"turns-setups", turnsSetupsIntro, turnsSetups},
	{"turns-random", turnsRandomIntro, turnsRandom},
	{"turns-timeouts", turnsTimeoutsIntro, turnsTimeouts},
	{"working-cache", workingCacheIntro, workingCache},
	{"split", "What do prefill engines gain, against leaving them idle and against eight engines without roles?", compare(split)},
	{"nodes", "What is lost when eight nodes decide instead of one? KVCA's are 1 ms apart; others' shared loads are 50 ms old.", compare(nodes)},
	{"start", "Do nodes that have just started place their first twenty agents as well as one node? Each row has other agents.", compare(start)},
	{"fleet", "The same in front of 240 backends, at 820 requests a second.", compare(largeFleet)},
	{"delay", "How far apart may eight nodes be?", compare(delay)},
	{"disturb", "What do faults cost eight nodes over a run of five minutes?", compare(disturb)},
	{"uneven", "What if every second backend is slower? Cost learns that, unless a row gives it the true weights.", compare(uneven)},
	{"cache-size", "What does it cost to learn the size of the engines' caches from their answers?", compare(cacheSize)},
	{"tiers", tiersIntro, compare(tiers)},
	{"long-agents", longAgentsIntro, longAgentsSection},
	{"quiet", quietIntro, compare(quiet)},
	{"hybrid", hybridIntro, compare(hybrid)},
	{"hybrid-overload", hybridOverloadIntro, hybridOverload},
	{"slots", slotsIntro, compare(slots)},
	{"ladders", laddersIntro, ladders},
}

var (
	conversations  = scenario{"conversation", "70b"}
	agents         = scenario{"agent", "70b"}
	recordedAgents = scenario{"agent-recorded", "70b"}
	tenants        = scenario{"tenants-200", "70b"}
)

func precise(c *comparisons) {
	ladder := scenario{"ladder-73", "32b"}
	for _, s := range []setup{scenario{"agent", "8b"}.at(usualLoad), agents.at(usualLoad), ladder.play(10, 600), ladder.play(14, 840)} {
		c.add("from the block map to events", s, s.with(kvEvents))
		c.add("from the oracle to events", s.with(withPolicy("oracle")), s.with(kvEvents), promise{"mean last token", meanLastToken, 0.05, 0})
	}
}

func sessions(c *comparisons) {
	gain := func(mechanism string, s setup, off func(*setup)) { c.add(mechanism, s.with(off), s) }
	for _, s := range []setup{recordedAgents.play(16, 3000), recordedAgents.play(40, 6000), recordedAgents.play(64, 6000)} {
		gain("sessions are known", s, func(s *setup) { s.NoSessions = true })
	}
	gain("a line that changes each turn is dropped", agents.play(16, 3000), func(s *setup) { s.workload = "agent-stamped" })
	for _, load := range []float64{1.25, 2} {
		for _, wait := range []time.Duration{30 * time.Second, 10 * time.Minute} {
			s := agents.at(load).with(limit(7600))
			s.MaxActive, s.QueueWait = 4, wait
			gain(fmt.Sprintf("warm first at %g times saturation, `--max-active 4 --queue-wait %v`", load, wait), s, func(s *setup) { s.QueueWait = 0 })
		}
	}
}

func split(c *comparisons) {
	for _, noRoles := range []setup{recordedAgents.play(56, 6000), conversations.play(1, 0)} {
		for _, engines := range []int{1, 2} {
			s := noRoles.with(func(s *setup) { s.PrefillEngines = engines })
			never := s.with(func(s *setup) { s.Router.Split.Mode = reserve.SplitNever })
			for _, gigabytes := range []float64{1, 10, 50} {
				s.Router.Split.TransferRate = gigabytes * 1e9
				name := fmt.Sprintf("%d for prefill at %g GB/s", engines, gigabytes)
				c.add(name+", against idle ones", never, s, promise{"mean TTFT", meanTTFT, 0.01, 0})
				c.add(name+", against no roles", noRoles, s)
			}
		}
	}
}

// asFastAsOneNode is what is promised of the times of eight nodes.
var asFastAsOneNode = []promise{
	{"mean last token", meanLastToken, 0.03, 0},
	{"mean TTFT", meanTTFT, 0.03, 0},
}

// asOneNode is all that is promised of eight nodes.
var asOneNode = slices.Concat(asFastAsOneNode, []promise{
	{"prompt tokens computed", computedShare, 0.03, 0},
	{"load CoV (or within 0.02)", loadCoV, 0.15, 0.02},
})

func nodes(c *comparisons) {
	s := conversations.at(usualLoad).with(limit(3000))
	for _, s := range []setup{s, recordedAgents.play(56, 3000), agents.play(32, 3000)} {
		c.add("eight nodes", s, s.with(eightNodes), asOneNode...)
	}
	for _, s := range answerSetups {
		c.add("eight nodes", s, s.with(eightNodes), asFastAsOneNode...)
	}
	c.add("eight nodes that flush each 50 ms", s, s.with(eightNodes, slowFlush), asOneNode...)
	for _, name := range []string{"smg", "llm-d", "dynamo"} {
		one := s.with(withPolicy(name), oneSeed)
		for sharing, what := range []string{rival.Nothing: "nothing", rival.Map: "the map", rival.MapAndLoads: "map and loads"} {
			eight := one.with(eightNodes)
			eight.Sharing, eight.Delay = rival.Sharing(sharing), 50*time.Millisecond
			c.add(name+" on eight nodes that share "+what, one, eight)
		}
	}
}

func start(c *comparisons) {
	for _, workload := range agentSlices {
		s := scenario{workload, "70b"}.play(sliceSessions, 0)
		for _, n := range []int{2, 8} {
			c.add(fmt.Sprintf("%d nodes", n), s, s.with(eightNodes, func(s *setup) { s.Nodes = n }), asFastAsOneNode...)
		}
	}
}

func largeFleet(c *comparisons) {
	s := scenario{"fleet", "8b"}.play(fleetSessions, 0).with(oneSeed)
	s.Backends = 240
	c.add("eight nodes that flush each 50 ms", s, s.with(eightNodes, slowFlush), asOneNode...)
	for _, name := range []string{"smg", "llm-d"} {
		c.add("from cost to "+name+" on eight nodes that share nothing", s, s.with(eightNodes, withPolicy(name)))
	}
}

func delay(c *comparisons) {
	s := conversations.at(usualLoad).with(limit(3000), eightNodes, oneSeed)
	for _, d := range []time.Duration{5 * time.Millisecond, 20 * time.Millisecond, 50 * time.Millisecond} {
		c.add(fmt.Sprintf("from 1ms to %v each way", d), s, s.with(func(s *setup) { s.Delay = d }))
	}
}

// disturb uses a workload whose prompts are mostly cached, so that there is much to lose.
func disturb(c *comparisons) {
	const at, down = 2 * time.Minute, 30 * time.Second
	s := tenants.at(0.15).with(eightNodes)
	add := func(name string, list ...sim.Disturbance) {
		c.add(name, s, s.with(func(s *setup) { s.Disturb = list }))
	}
	add("a node is lost for 30 s", sim.Disturbance{At: at, Kind: sim.KillNode, Target: 1}, sim.Disturbance{At: at + down, Kind: sim.StartNode, Target: 1})
	add("a backend is lost for 30 s", sim.Disturbance{At: at, Kind: sim.RestartBackend, Target: 1, Down: down})
	c.add("1 % of messages are lost", s, s.with(func(s *setup) { s.Loss = 0.01 }))
}

// unevenFleet has no weights, and every second backend is so many times slower.
func unevenFleet(p scenario, slower float64) setup {
	s := p.at(0.5)
	s.Slower = slower
	s.Unweighted = true
	return s
}

func uneven(c *comparisons) {
	for _, p := range []scenario{conversations, agents, tenants} {
		for _, slower := range []float64{2, 3} {
			s := unevenFleet(p, slower)
			from := fmt.Sprintf("%g times slower: from ", slower)
			weighted := s.with(func(s *setup) { s.Unweighted = false })
			c.add(from+"true weights to none", weighted, s, promise{"mean last token", meanLastToken, 0.03, 0})
			for _, name := range []string{"llm-d", "dynamo", "oracle"} {
				c.add(from+name+" to cost", s.with(withPolicy(name), oneSeed), s.with(oneSeed))
			}
		}
	}
}

func cacheSize(c *comparisons) {
	for _, load := range []float64{0.5, usualLoad, 1.05} {
		s := scenario{"agent", "32b"}.at(load).with(limit(3000), oneSeed)
		c.add("the size is not known", s, s.with(func(s *setup) { s.Mirror = sim.Unknown }))
	}
}

const (
	tiersIntro = `Each engine has a CPU tier of four times its GPU cache, unless the row says otherwise. KVCA is told
what vLLM tells: the GPU's size, and that there is a tier. No policy has KV events.`
	slotsIntro = `Each engine has slots of one prompt each, which it chooses as llama.cpp does. With one slot and no
saved prompts it stands for Ollama.`
)

func cpuTier(times float64) func(*setup) { return func(s *setup) { s.CPUTier = times } }

func noCachedTokens(s *setup) { s.NoCachedTokens = true }
func untoldTier(s *setup)     { s.Mirror = sim.GPUOnly }

func tiers(c *comparisons) {
	inOrder := scenario{"agent-in-order", "70b"}
	usual, overload := inOrder.play(45, 4000), inOrder.play(80, 6000)
	for _, s := range []setup{usual, overload, conversations.play(1.15, 0)} {
		c.add("from no tier to a tier", s, s.with(cpuTier(4)))
		c.againstBest("", s.with(cpuTier(4)))
	}
	for _, times := range []float64{1.5, 4, 10} {
		s := overload.with(cpuTier(times))
		c.add(fmt.Sprintf("%g times: answers have no cached tokens", times), s, s.with(noCachedTokens))
	}
	s := overload.with(cpuTier(4))
	c.add("metrics tell of no tier", s, s.with(untoldTier))
	c.add("the same on eight nodes", s, s.with(untoldTier, eightNodes))
}

func slotSetups() (setups []setup) {
	for _, workload := range []string{"chats-1", "chats-20"} {
		one, four := scenario{workload, "70b"}.play(0.15, 0), scenario{workload, "70b"}.play(0.6, 0).with(cpuTier(0.1))
		one.Slots = 1
		four.Slots = 4
		setups = append(setups, one, four)
	}
	return setups
}

func slots(c *comparisons) {
	names := map[int]string{1: "1 slot: ", 4: "4 slots and saved prompts: "}
	for _, s := range slotSetups() {
		c.againstBest(names[s.Slots], s)
	}
}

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
			c.add(fmt.Sprintf("%s: from %s to %s", row.name, best, name), s.with(withPolicy(best)), ours, promise{"mean last token", meanLastToken, 0.03, 0})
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
	promise{"mean last token", meanLastToken, 0.03, 0}.check(&t.verdicts, "against ThunderAgent", t.run(s.with(withPolicy(rival.ThunderAgentName))), ours)
	promise{"mean last token", meanLastToken, 0, 0}.check(&t.verdicts, "from the block map to events", ours, withEvents)
	t.check("no cached tokens in answers, against the best fixed number", s, best, t.add("cost, answers have no cached tokens", s.with(noCachedTokens)), 0.1)
	t.write(out)
}

const stepsIntro = `A training job sends a step of rollouts at once, and waits for its last answer. The gateway is new at the first step.

* rollout-steps: 32 prompts with 16 samples each. A hard prompt has long answers in all its samples.
* episode-steps: 16 prompts with 8 episodes each, of 12 turns at the median.`

// episodeSteps fit the caches of eight engines of the 8B profile.
var episodeSteps = trace.RolloutStepOptions{
	Name: "episode-steps", Steps: 2, Groups: 16, Samples: 8, Turns: 12, SystemTokens: 1000, MedianPromptTokens: 8000,
	MedianAnswerTokens: 300, MaxAnswerTokens: 4000, GroupSpread: 0.5,
}

func steps(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"workload", "step", "its end, s: least-request", "cost", "by"}}
	var verdicts report.Writer
	for _, p := range []scenario{{trace.ReasoningSteps.Name, "32b"}, {episodeSteps.Name, "8b"}} {
		s := p.play(1, 0)
		theirs, ours := r.run(s.with(withPolicy("least-request"))), r.run(s)
		for i := range ours[0].Stages {
			end := func(r *sim.Result) float64 { return r.Stages[i].DurationS }
			t.Add(s, i+1, theirs.cell(end), ours.cell(end), percent(ours.above(theirs, end)))
			promise{"its end", end, 0.05, 0}.check(&verdicts, fmt.Sprintf("%v, step %d against least-request", s, i+1), theirs, ours)
		}
	}
	out.Printf("%s\n", t)
	out.Append(&verdicts)
}
