package routingtest

import (
	"fmt"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/regression"
)

// TestRegressionOfSessionAdmission compares the default with --session-wait 0 of the same program, on the whole recording of agents.
func TestRegressionOfSessionAdmission(t *testing.T) {
	if *currentProgram == "" {
		t.Skip("it needs a program: make regressions runs it")
	}
	for name, load := range map[string]struct {
		agents int
		flags  string
	}{
		"agents that just fit CPU offloading": {96, "--profile gpt-oss-120b --cpu-tier 2"},
		"agents that fit CPU offloading":      {128, "--profile gpt-oss-120b --cpu-tier 6"},
		"slightly too many agents":            {40, "--profile qwen3-30b --client-timeout 300s"},
		"far too many agents":                 {56, "--profile qwen3-30b --client-timeout 300s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			regression.Judge(t, func(round uint64, figures *regression.Figures) {
				for i := range uint64(seedsPerRound) {
					seed := *firstSeed + round*seedsPerRound + i
					agents := load.agents - int(seed%seedsPerRound) // the seed alone changes little of a recording
					args := strings.Fields(fmt.Sprintf("simulate --json --seed %d --trace %sagent_sessions.jsonl.gz --backends 4 --max-think 60s --sessions %d --limit %d %s",
						seed, traces, agents, 60*agents, load.flags))
					without := simulate(t, *currentProgram, append(args, "--session-wait", "0"))
					figures.AddCost(name+": the mean answer", without.AnswerS, simulate(t, *currentProgram, args).AnswerS)
				}
			})
		})
	}
}
