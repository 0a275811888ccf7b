package node

import (
	"flag"
	"fmt"
	"math"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest/longtest"
)

var (
	allLoads   = flag.Bool("all-loads", false, "play all workloads of admission; -v prints their figures")
	largeFleet = flag.Bool("large-fleet", false, "compare sixteen nodes on 256 engines with one node")
)

var (
	shortPrompt = tokenRange{800, 1200}
	agentPrompt = tokenRange{2000, 5000}
	longPrompt  = tokenRange{6000, 10_000}
)

// usualWorkloads are the workloads that would lose the most if capacity were checked a second time,
// after the scheduler has admitted a request.
var usualWorkloads = []workload{
	{name: "documents", engines: 4, teams: []team{chatTeam, {name: "batch", class: 9, clients: 120, prompt: shortPrompt, documents: 8}}},
	{name: "adapter", engines: 2, teams: shortAndLong(80, 4, "adapter")},
}

var furtherWorkloads = []workload{
	{name: "no-adapter", engines: 2, teams: shortAndLong(80, 4, "sim")},
	{name: "equals", engines: 4, teams: shortAndLong(120, 16, "sim")},
	{name: "batch", engines: 4, teams: []team{chatTeam, {name: "batch", class: 9, clients: 60, prompt: tokenRange{2000, 8000}}}},
	{name: "sessions", engines: 4, teams: []team{chatTeam, {name: "agents", class: 9, clients: 30, prompt: agentPrompt, followUps: 5}}},
	{name: "lone", engines: 4, teams: []team{{name: "agents", class: 5, clients: 40, prompt: agentPrompt, followUps: 5}}},
}

func shortAndLong(shortClients, longClients int, longModel string) []team {
	return []team{
		{name: "short", class: 5, clients: shortClients, prompt: shortPrompt},
		{name: "long", class: 5, clients: longClients, prompt: longPrompt, model: longModel},
	}
}

func TestThreeNodesCountEachAdmissionAndWaitOnce(t *testing.T) {
	backlogOnEachNode.playBacklog(t, 3, 1, 30*time.Second)
}

func TestStudyThreeNodesAdmitABacklogAsOneDoes(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	const seeds uint64 = 3 // Go's scheduler changes the ratio of a single seed by up to 4 %
	workloads := usualWorkloads
	if *allLoads {
		workloads = append(workloads, furtherWorkloads...)
	}
	for _, w := range workloads {
		t.Run(w.name, func(t *testing.T) {
			var one, three replies
			for seed := range seeds {
				one = append(one, w.playBacklog(t, 1, seed+1, 150*time.Second)...)
				three = append(three, w.playBacklog(t, 3, seed+1, 150*time.Second)...)
			}
			expectAtLeast(t, "tokens of three nodes against one", three.promptTokens()/one.promptTokens(), 0.95)
			if w.name == "adapter" {
				expectAtLeast(t, "the adapter's share on one node", one.ofTeam("long").promptTokens()/one.promptTokens(), 1.0/3)
				expectAtLeast(t, "the adapter's share on three nodes", three.ofTeam("long").promptTokens()/three.promptTokens(), 1.0/3)
			}
		})
	}
}

func expectAtLeast(t *testing.T, what string, got, least float64) {
	t.Helper()
	t.Logf("%s: %.3f", what, got)
	if got < least || math.IsNaN(got) || math.IsInf(got, 0) {
		t.Errorf("%s: want at least %.3f", what, least)
	}
}

// playBacklog runs the workload, checks what must hold in every run, and returns the replies.
func (w workload) playBacklog(t *testing.T, nodes int, seed uint64, duration time.Duration) (all replies) {
	t.Run(fmt.Sprintf("nodes=%d,seed=%d", nodes, seed), func(t *testing.T) {
		inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
			c := w.startCluster(t, v, nodes, "auto")
			stop := c.startClients(t, seed, 5*time.Second)
			all = c.watch(duration)
			c.checkAdmissions(t)
			c.checkWaitMetric(t)
			stop(0)
			all.expectNoFailure(t)
			for _, m := range w.teams {
				t.Logf("%s: %s", m.name, all.ofTeam(m.name).summary())
			}
		})
	})
	return all
}

func (c *loadedCluster) checkAdmissions(t *testing.T) {
	admissions, _ := metricTotal(t, "kvca_queue_turns_total", c.nodes...)
	bookings, _ := metricTotal(t, "kvca_decisions_total", c.nodes...)
	t.Logf("%.3f admissions for each of %.0f bookings", admissions/bookings, bookings)
	if admissions == 0 || admissions > 1.1*bookings {
		t.Error("want some admissions, and at most 1.1 for each booking")
	}
}

// checkWaitMetric compares the metric with the time that requests took from their clients to the engines.
func (c *loadedCluster) checkWaitMetric(t *testing.T) {
	seconds, waits := metricTotal(t, "kvca_queue_wait_seconds", c.nodes...)
	const longestRouting = 100 * time.Millisecond
	time.Sleep(longestRouting / 10) // for the requests that have just been booked
	c.mu.Lock()
	defer c.mu.Unlock()
	var sum time.Duration
	delayed := 0
	for _, d := range c.delays {
		sum += d
		if d > longestRouting {
			delayed++
		}
	}
	t.Logf("the metric has %d waits of %.0f s; %d of %d requests were delayed, by %.0f s", waits, seconds, delayed, len(c.delays), sum.Seconds())
	if waits > len(c.delays) || float64(waits) < 0.97*float64(delayed) || math.Abs(seconds/sum.Seconds()-1) > 0.03 {
		t.Error("want one wait for each delayed request, and the same time within 3 %")
	}
}

func TestSixteenNodesKeepTheThroughputOfOne(t *testing.T) {
	if !*largeFleet {
		t.Skip("it takes minutes; set -large-fleet")
	}
	profile := engine.Profile70B
	profile.KVTokens = 16_384
	batch := team{name: "batch", class: 5, clients: 2560, prompt: tokenRange{1000, 3000}, answer: tokenRange{100, 300}}
	w := workload{engines: 256, profile: &profile, teams: []team{batch}}
	answers := make(map[int]float64)
	for _, nodes := range []int{1, 16} {
		inVirtualCluster(t, func(t *testing.T, v virtualCluster) {
			v.network.SetStreams(2*time.Millisecond, 0)
			c := w.startCluster(t, v, nodes, "auto")
			stop := c.startClients(t, 1, 2*time.Second)
			time.Sleep(5 * time.Second)
			all := c.watch(4 * time.Second)
			c.checkAdmissions(t)
			stop(0)
			all.expectNoFailure(t)
			t.Logf("%d nodes: %s", nodes, all.summary())
			answers[nodes] = float64(len(all.answers()))
		})
	}
	expectAtLeast(t, "answers of sixteen nodes against one", answers[16]/answers[1], 0.97)
}
