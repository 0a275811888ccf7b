package study

import (
	"fmt"
	"slices"
	"time"

	"kvca/bench/rival"
	"kvca/bench/sim"
	"kvca/router"
)

// sections are all there are, in the report's order.
var sections = []section{
	{"opponents", opponentsIntro, opponents},
	{"answers", answersIntro, answers},
	{"random", randomIntro, random},
	{"steps", stepsIntro, steps},
	{"rules", rulesIntro, rules},
	{"unstreamed", unstreamedIntro, compare(unstreamed)},
	{"release", releaseIntro, release},
	{"precise", "What are KV events worth where caches are short? Every node has an engine's changes one hop later.", compare(precise)},
	{"sessions", "What does each mechanism for sessions and queues gain? No request times out in the simulated queue.", compare(sessions)},
	{"overload", overloadIntro, overload},
	{"mixed", mixedIntro, mixed},
	{"shared-fleet", sharedFleetIntro, sharedFleet},
	{"auto", autoIntro, autoAlone},
	{"session-wait", sessionWaitIntro, compare(sessionWaitElsewhere)},
	{"split", "What do prefill engines gain, against leaving them idle and against eight engines without roles?", compare(split)},
	{"nodes", "What is lost when eight nodes decide instead of one? KVCA's are 1 ms apart; others' shared loads are 50 ms old.", compare(nodes)},
	{"start", "Do nodes that have just started place their first twenty agents as well as one node? Each row has other agents.", compare(start)},
	{"fleet", "The same in front of 240 backends, at 820 requests a second.", compare(fleet)},
	{"delay", "How far apart may eight nodes be?", compare(delay)},
	{"disturb", "What do faults cost eight nodes over a run of five minutes?", compare(disturb)},
	{"uneven", "What if every second backend is slower? Cost learns that, unless a row gives it the true weights.", compare(uneven)},
	{"cache-size", "What does it cost to learn the size of the engines' caches from their answers?", compare(cacheSize)},
	{"tiers", tiersIntro, compare(tiers)},
	{"hybrid", hybridIntro, compare(hybrid)},
	{"hybrid-overload", hybridOverloadIntro, hybridOverload},
	{"slots", slotsIntro, compare(slots)},
	{"ladders", laddersIntro, ladders},
}

var (
	conversations  = place{"conversation", "70b"}
	agents         = place{"agent", "70b"}
	recordedAgents = place{"agent-recorded", "70b"}
	tenants        = place{"tenants-200", "70b"}
)

func precise(c *comparisons) {
	ladder := place{"ladder-73", "32b"}
	for _, s := range []setup{place{"agent", "8b"}.at(usualLoad), agents.at(usualLoad), ladder.play(10, 600), ladder.play(14, 840)} {
		c.add("from the block map to events", s, s.with(kvEvents))
		c.add("from the oracle to events", s.with(policy("oracle")), s.with(kvEvents), promise{"mean last token", meanLastToken, 0.05, 0})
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
			never := s.with(func(s *setup) { s.Router.Split.Mode = router.SplitNever })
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
		one := s.with(policy(name), oneSeed)
		for sharing, what := range []string{rival.Nothing: "nothing", rival.Map: "the map", rival.MapAndLoads: "map and loads"} {
			eight := one.with(eightNodes)
			eight.Sharing, eight.Delay = rival.Sharing(sharing), 50*time.Millisecond
			c.add(name+" on eight nodes that share "+what, one, eight)
		}
	}
}

func start(c *comparisons) {
	for _, workload := range agentSlices {
		s := place{workload, "70b"}.play(sliceSessions, 0)
		for _, n := range []int{2, 8} {
			c.add(fmt.Sprintf("%d nodes", n), s, s.with(eightNodes, func(s *setup) { s.Nodes = n }), asFastAsOneNode...)
		}
	}
}

func fleet(c *comparisons) {
	s := place{"fleet", "8b"}.play(fleetSessions, 0).with(oneSeed)
	s.Backends = 240
	c.add("eight nodes that flush each 50 ms", s, s.with(eightNodes, slowFlush), asOneNode...)
	for _, name := range []string{"smg", "llm-d"} {
		c.add("from cost to "+name+" on eight nodes that share nothing", s, s.with(eightNodes, policy(name)))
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
func unevenFleet(p place, slower float64) setup {
	s := p.at(0.5)
	s.Slower = slower
	s.Unweighted = true
	return s
}

func uneven(c *comparisons) {
	for _, p := range []place{conversations, agents, tenants} {
		for _, slower := range []float64{2, 3} {
			s := unevenFleet(p, slower)
			from := fmt.Sprintf("%g times slower: from ", slower)
			weighted := s.with(func(s *setup) { s.Unweighted = false })
			c.add(from+"true weights to none", weighted, s, promise{"mean last token", meanLastToken, 0.03, 0})
			for _, name := range []string{"llm-d", "dynamo", "oracle"} {
				c.add(from+name+" to cost", s.with(policy(name), oneSeed), s.with(oneSeed))
			}
		}
	}
}

func cacheSize(c *comparisons) {
	for _, load := range []float64{0.5, usualLoad, 1.05} {
		s := place{"agent", "32b"}.at(load).with(limit(3000), oneSeed)
		c.add("the size is not known", s, s.with(func(s *setup) { s.Mirror = sim.Unknown }))
	}
}
