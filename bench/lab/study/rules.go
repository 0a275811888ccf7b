package study

import (
	"fmt"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/router/policy"
)

const rulesIntro = `Each rule of the default policy is left out in turn, on the workload that needs it. A rule has earned its place if
the mean last token then comes 2 % later, or a p99 is 5 % higher, by more than a standard error of the seeds' differences.

Some rules are for situations that these workloads lack. Their row names the test that fails without
them. Two more decisions stand outside the sum: whether to split a request (section "split"), and that copies of a prompt
wait for the first one's backend (section "nodes").`

// need says why a rule of the cost exists: by a workload, or else by a situation and its test.
type need struct {
	rule            string
	setup           setup
	situation, test string
}

// needs has a row for each of policy.CostRules.
var needs = []need{
	{rule: "queue", setup: conversations.at(usualLoad)},
	{rule: "slot-wait", setup: slotSetups()[0]},
	{rule: "overfill", situation: "llama.cpp's slots share a context", test: "TestSharedContextIsNotOverfilled"},
	{rule: "prefill", setup: tenants.at(usualLoad)},
	{rule: "stall", setup: conversations.at(usualLoad)},
	{rule: "eviction", setup: scenario{"tenants-200", "32b"}.play(15, 0)},
	{rule: "popular", situation: "a burst behind a new system prompt reaches many nodes", test: "TestManyNodesPlaceBatchesAsOneNode"},
	{rule: "copy", setup: scenario{"burst", "70b"}.play(1, 0)},
	{rule: "slow", setup: unevenFleet(conversations, 3)},
	{rule: "decode", setup: longAnswers},
	{rule: "stay", setup: recordedAgents.play(16, 3000)},
	{rule: "occupied", situation: "a small team shares one system prompt", test: "TestTeamWithOneSystemPromptGetsItsWholeFleet"},
	{rule: "residents", situation: "the same, and its agents ask for a title first", test: "TestAgentsSpreadHoweverTheyOpen"},
	{rule: "working-cache", setup: wholeAgents(72, 0)},
	{rule: "later-turns", setup: addedForDecoding},
	{rule: "places", setup: busyAgents(40).with(limit(4000), sessionWait(hoursOfWait))},
	{rule: "vacant", situation: "chats overwrite each other's slot beside an unused server", test: "TestConversationsThatOverwriteEachOtherGetAServerEach"},
	{rule: "loading", situation: "a backend lacks the model or the adapter", test: "TestAdaptersThatFitTheFleetAreRarelyLoaded"},
	{rule: "zone", situation: "a backend is in another zone", test: "TestTheOwnZoneComesFirstWhereTheCostAllows"},
}

func p99LastToken(r *sim.Result) float64 { return r.LastToken.P99 }

// clearlyWorse are rises of 2 % or 5 %. Leaving a rule out must cause one of them, which shows as a promise that is not kept.
var clearlyWorse = []promise{
	{"mean last token", meanLastToken, 0.02, 0},
	{"p99 last token", p99LastToken, 0.05, 0},
	{"p99 TTFT", p99TTFT, 0.05, 0},
}

func rules(r *runner, out *report.Writer) {
	t := &report.Table{Header: []string{"rule", "needed for", "without it: mean last token", "p99 last token", "p99 TTFT"}}
	var verdicts report.Writer
	for _, n := range needs {
		if n.test != "" {
			t.Add(n.rule, fmt.Sprintf("%s: `%s`", n.situation, n.test), "-", "-", "-")
			continue
		}
		with := r.run(n.setup)
		without := r.run(n.setup.with(func(s *setup) { s.Router.Cost.Without = n.rule }))
		by := func(m metric) string { return percent(without.above(with, m)) }
		t.Add(n.rule, n.setup, by(meanLastToken), by(p99LastToken), by(p99TTFT))
		worst := 0.0
		for _, p := range clearlyWorse {
			worst = max(worst, without.mean(p.metric)/p.limit(with, without))
		}
		verdicts.GoalAtLeast(worst, 1, "%s: %v is clearly worse without it", n.rule, n.setup)
	}
	out.Printf("%s\n%d rules.\n\n", t, len(policy.CostRules()))
	out.Append(&verdicts)
}
