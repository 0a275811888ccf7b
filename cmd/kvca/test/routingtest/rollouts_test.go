package routingtest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/regression"
	"kvca/cmd/kvca/test/simtest"
)

// TestRegressionOfRollouts compares the default policy with least-request of the same program. Rollouts with short
// prompts gain nothing from the cache, and a trainer waits for the last response of each step.
func TestRegressionOfRollouts(t *testing.T) {
	if *currentProgram == "" {
		t.Skip("it needs a program: make regressions runs it")
	}
	const seeds = 32 // per round: a run is short, and its end depends on a few long responses
	for _, size := range []struct{ groups, samples, backends int }{{16, 16, 8}, {16, 32, 16}, {8, 16, 4}} {
		name := fmt.Sprintf("%d groups of %d on %d engines", size.groups, size.samples, size.backends)
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			regression.Judge(t, func(round uint64, figures *regression.Figures) {
				for i := range uint64(seeds) {
					seed := *firstSeed + round*seeds + i
					args := strings.Fields(fmt.Sprintf("simulate --json --seed %d --profile 32b --backends %d", seed, size.backends))
					args = append(args, "--trace", writeStep(t, seed, size.groups, size.samples))
					balanced := simulate(t, *currentProgram, append(args, "--policy", "least-request"))
					figures.AddCost(name+": the end of the step", balanced.VirtualS, simulate(t, *currentProgram, args).VirtualS)
				}
			})
		})
	}
}

// writeStep writes the first step of a training run as a recording, and returns the file's path. Each prompt has
// 16 units of 128 tokens, and all prompts share the first half. All samples of a hard prompt have long responses.
func writeStep(t *testing.T, seed uint64, groups, samples int) string {
	const line = `{"kvca_version":1,"request":%d,"timestamp":%[1]d,"model":"m","input_length":2048,"output_length":%d,` +
		`"units":[[1,8],[%d,8],[%d,%d]],"cached_length":0,"duration_ms":1,"fleet":{"engines":1}}` + "\n"
	const maxUnits = 188 // of a response
	random := rand.New(rand.NewPCG(seed, 0))
	var lines strings.Builder
	for group := range groups {
		median := 12 * math.Exp(0.9*random.NormFloat64())
		for sample := range samples {
			request := 1 + group*samples + sample
			units := min(1+int(median*math.Exp(0.5*random.NormFloat64())), maxUnits)
			fmt.Fprintf(&lines, line, request, 128*units, 9+8*group, 8*groups+maxUnits*request, units)
		}
	}
	return simtest.WriteFile(t, "step.jsonl", lines.String())
}
