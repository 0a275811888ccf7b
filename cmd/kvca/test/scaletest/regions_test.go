package scaletest

import (
	"flag"
	"math"
	"testing"
	"time"
)

var regionSeeds = flag.Int("region-seeds", 6, "the pairs of runs between two regions")

// chatsBesideTeams has 16 nodes in two regions. Two teams overload the engines with long prompts.
func chatsBesideTeams() scenario {
	s := chatsBesideAgents(16, 32)
	s.KVTokens = 65536
	s.Distance = 35 * time.Millisecond
	large := load{Name: "large-team", Class: 9, Workers: 24, Turns: span{1, 1}, First: span{2000, 6000}, Answer: span{100, 300}, EventTokens: 64}
	small := large
	small.Name = "small-team"
	small.Workers = 8
	s.Loads = []load{large, small, s.Loads[1]}
	s.Phases = []phase{{Duration: 12 * time.Second}, {Name: "steady", Duration: 14 * time.Second}}
	return s
}

// With shared probes, a node gets another node's reading of an engine late, by the one-way latency
// between the regions. Single runs vary, so the test compares pairs of runs with the same seed.
func TestScaleRegionsGetFirstTokensNoLaterForSharedProbes(t *testing.T) {
	skipUnlessLarge(t)
	s := chatsBesideTeams()
	var sum, squares float64
	for range *regionSeeds {
		s.HasOwnProbes = true
		own := play(t, s)[0]
		s.HasOwnProbes = false
		shared := play(t, s)[0]
		if own.Scrapes < 10 || shared.Scrapes > 2 {
			t.Fatalf("an engine gets %.1f and %.1f scrapes a second, want about 16 and 1", own.Scrapes, shared.Scrapes)
		}
		later := shared.Loads[chats].FirstP90 - own.Loads[chats].FirstP90
		sum += later
		squares += later * later
		s.Seed++
	}
	n := float64(*regionSeeds)
	mean := sum / n
	standardError := math.Sqrt((squares/n - mean*mean) / (n - 1))
	printGoal(mean, 0.05, "shared probes change the p90 of the chats' first token by %+.3f ± %.3f s; at most 0.05 s", mean, standardError)
}
