package scaletest

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"kvca/bench/lab/report"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	isLarge     = flag.Bool("large", false, "play the large runs, which take an hour")
	seed        = flag.Uint64("seed", 1, "the seed of the clients and the network")
	manyEngines = flag.Int("engines", 1000, "the engines of the queue's large run")
	manyNodes   = flag.Int("nodes", 64, "the nodes that are compared with one")
)

// The names of the loads.
const (
	agents = "agents"
	chats  = "chats"
)

// fewEngines is the fleet with which larger ones are compared.
const fewEngines = 64

var underAuto = map[string]any{"max_active": "auto", "queue_wait": "10m", "queue_size": 16384}

// overloaded returns a scenario with small engines. Each finishes about 1.5 requests per second,
// and has ten more queued.
func overloaded(nodes, engines int) scenario {
	backlog := load{
		Name: agents, Class: 9, Workers: 15, SystemPrompts: 8, SystemTokens: 1000, Pause: 500 * time.Millisecond, EventTokens: 64,
		Turns: span{2, 6}, First: span{1000, 2000}, Later: span{100, 400}, Answer: span{100, 300},
	}
	return scenario{
		Seed: *seed, Nodes: nodes, Engines: engines, Profile: "70b", KVTokens: 16384, Settings: underAuto, Loads: []load{backlog}, Ramp: 2 * time.Second,
	}
}

func chatsBesideAgents(nodes, engines int) scenario {
	s := overloaded(nodes, engines)
	s.Loads = append(s.Loads, load{Name: chats, Class: 1, Rate: 0.3, Turns: span{1, 1}, First: span{300, 300}, Answer: span{60, 60}, EventTokens: 4})
	return s
}

// withoutFaults returns the same phases on a healthy fleet.
func withoutFaults(phases []phase) []phase {
	phases = slices.Clone(phases)
	for i := range phases {
		phases[i].Fault = ""
	}
	return phases
}

func skipUnlessLarge(t *testing.T) {
	if !*isLarge {
		t.Skip("it takes minutes: make scale runs it")
	}
}

// printGoal prints a figure whose goal is at most limit. It fails nothing, since single runs differ by 2 % and more.
func printGoal(value, limit float64, format string, args ...any) {
	var out report.Writer
	out.Goal(value, limit, format, args...)
	fmt.Print(&out)
}

func TestScaleQueueKeepsItsPromisesOnManyEngines(t *testing.T) {
	skipUnlessLarge(t)
	phases := []phase{
		{Duration: 20 * time.Second}, // skip the first backlog, whose sizes were estimated before any response had ended
		{Name: "steady", Duration: 10 * time.Second},
		{Name: "restarts", Duration: 10 * time.Second, Fault: restartEngines},
		{Duration: 5 * time.Second, Fault: killScheduler},
		{Name: "killed", Duration: 10 * time.Second},
	}
	few, many := chatsBesideAgents(8, fewEngines), chatsBesideAgents(8, *manyEngines)
	few.IsCharged, few.Phases = true, withoutFaults(phases)
	many.IsCharged, many.Phases = true, phases
	base := meanOfSeeds(t, few)
	for i, f := range play(t, many) {
		expectLike(t, f, base[i])
		if f.Waiters < 10*float64(many.Engines) {
			t.Errorf("%s: %.0f requests wait, want 10 for each engine", f.Phase, f.Waiters)
		}
	}
}

// meanOfSeeds returns the output and the cached share in each phase of a small run, averaged over
// several seeds. A single seed's output is off by up to 5 %.
func meanOfSeeds(t *testing.T, s scenario) (means []figures) {
	const seeds = 4
	for range seeds {
		for i, f := range play(t, s) {
			if i == len(means) {
				means = append(means, figures{Phase: f.Phase})
			}
			means[i].Output += f.Output / seeds
			means[i].Cached += f.Cached / seeds
		}
		s.Seed++
	}
	for _, f := range means {
		fmt.Printf("%-9s mean output %.1f tokens/s, cached %.1f%%\n", f.Phase, f.Output, 100*f.Cached)
	}
	return means
}

// expectLike compares a phase of chatsBesideAgents with the same phase on a small fleet.
func expectLike(t *testing.T, f, base figures) {
	t.Helper()
	printGoal(0.95*base.Output, f.Output, "%s: an engine's output is %.1f; at most 5 %% below %.1f", f.Phase, f.Output, base.Output)
	printGoal(base.Cached, f.Cached+0.05, "%s: the cached share is %.2f; at most 0.05 below %.2f", f.Phase, f.Cached, base.Cached)
	first := f.Loads[chats].FirstP90
	printGoal(first, 0.5, "%s: the chats' first token has a p90 of %.2f s; at most 0.5", f.Phase, first)
	printGoal(f.Ownerless, 0.01, "%s: %.1f %% of the bookings lacked their owner; at most 1 %%", f.Phase, 100*f.Ownerless)
	if f.LostLinks > 0 {
		t.Errorf("%s: %.0f links were lost, want none", f.Phase, f.LostLinks)
	}
}

func TestScaleManyNodesAnswerAsOne(t *testing.T) {
	skipUnlessLarge(t)
	const engines = 256
	busy := scenario{Seed: *seed, Engines: engines, Profile: "8b", KVTokens: 400_000, Ramp: 3 * time.Second}
	busy.Loads = []load{{
		Name: agents, Workers: 18, SystemPrompts: 8, SystemTokens: 3000, Pause: time.Second, EventTokens: 64,
		Turns: span{4, 12}, First: span{1000, 3000}, Later: span{200, 1000}, Answer: span{100, 300},
	}}
	busy.Phases = []phase{{Duration: 6 * time.Second}, {Name: "steady", Duration: 6 * time.Second}}

	queued := overloaded(1, engines)
	queued.Phases = []phase{{Duration: 10 * time.Second}, {Name: "steady", Duration: 10 * time.Second}}

	held := busy
	held.Profile, held.KVTokens, held.Ramp = "70b", 65536, 5*time.Second
	held.Settings = map[string]any{"session_wait": "4m"}
	held.Loads = []load{{
		Name: agents, Workers: 20, SystemPrompts: 8, SystemTokens: 1000, Pause: time.Second, EventTokens: 64,
		Turns: span{4, 12}, First: span{3000, 5000}, Later: span{200, 1000}, Answer: span{50, 150},
	}}
	// The first backlog takes about 50 s, during which the response rate swings by half. A short
	// phase would only measure the timing of that wave, and runs of one seed would differ by 2 %.
	held.Phases = []phase{{Duration: 14 * time.Second}, {Name: "steady", Duration: time.Minute}}

	t.Run("defaults", func(t *testing.T) { compareNodes(t, busy) })
	t.Run("auto", func(t *testing.T) { compareNodes(t, queued) })
	t.Run("session-wait", func(t *testing.T) { compareNodes(t, held) })
}

// compareNodes compares many nodes with one.
func compareNodes(t *testing.T, s scenario) {
	s.Nodes = 1
	oneNode := play(t, s)[0].Loads[agents].Spent
	s.Nodes = *manyNodes
	f := play(t, s)[0]
	many := f.Loads[agents]
	printGoal(many.Spent, 1.02*oneNode, "the mean answer takes %.3f s; at most 2 %% over one node's %.3f s", many.Spent, oneNode)
	if many.Failed > 0 {
		t.Errorf("%.0f requests have failed, want none", many.Failed)
	}
	if f.Scrapes > 2 || f.Probes > 15 {
		t.Errorf("an engine gets %.1f scrapes and %.1f probes a second, want at most 2 and 15", f.Scrapes, f.Probes)
	}
}

func TestStudySchedulersWorkFollowsTheRequests(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	few, many := chatsBesideAgents(2, 40), chatsBesideAgents(2, 120)
	few.Phases = []phase{{Duration: 20 * time.Second}, {Name: "steady", Duration: 6 * time.Second}}
	many.Phases = append(slices.Clone(few.Phases), phase{Name: "restart", Duration: 5 * time.Second, Fault: restartEngines})
	base, phases := play(t, few)[0], play(t, many)
	f, restart := phases[0], phases[1]
	const most = 1.6 // runs give 1.1 to 1.3; work proportional to the fleet's size would give 3
	if f.EnginesRead > most*base.EnginesRead || f.WaitersVisited > most*base.WaitersVisited {
		t.Errorf("three times the engines take over %v times the steps for an answer", most)
	}
	if max(base.Entries, f.Entries, restart.Entries) > 1.3 {
		t.Errorf("a request enters the queue over 1.3 times: an engine's restart must not move the waiters")
	}
}
