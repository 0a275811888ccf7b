package routingtest

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kvca/bench/lab/report"
	"kvca/bench/sim"
	"kvca/cmd/kvca/test/regression"
)

var (
	currentProgram = flag.String("kvca", "", "the path of this version's program")
	releaseProgram = flag.String("release", "", "the path of the last release's program")
	firstSeed      = flag.Uint64("seed", 1, "the first seed")
)

const (
	// seedsPerRound is the number of seeds that a situation runs, unless a figure needs more.
	seedsPerRound = 4
	// runTimeout is in real time.
	runTimeout = 10 * time.Minute
)

// situation is traffic on a fleet.
type situation struct {
	name string
	// writeTrace returns the file to replay for a seed. It is nil if the flags specify a workload.
	writeTrace func(t *testing.T, seed uint64) string
	// flags are passed to kvca simulate. The last release must support them too.
	flags string
}

var situations = []situation{
	{"chats", nil, "--workload tenants"},
	{"chats on eight nodes", nil, "--workload tenants --nodes 8 --limit 2000"},
	{"chats unstreamed on experts", nil, "--workload tenants --profile qwen3-30b --backends 4 --unstreamed --no-cached-tokens"},
	{"chats under auto", nil, "--workload tenants --backends 2 --max-active auto --limit 2000"},
	{"chats in slots", nil, "--workload tenants --slots 16"},
	{"shared prefixes with KV events", nil, "--workload ladder73 --profile 32b --precise --limit 1500"},
	{"burst on eight nodes", nil, "--workload burst --nodes 8"},
	{"long answers", nil, "--workload long-answers"},
	{"one document", nil, "--workload one-document"},
	{"rollouts", nil, "--workload rollouts"},
	{"added engines", nil, "--workload long-sessions --backends 4 --add-backends 2"},
	{"conversations", writeConversations, "--profile 70b --speed 1.1"},
	{"conversations with prefill engines", writeConversations, "--profile 70b --prefill-engines 3"},
	{"agents", writeAgents, "--profile 70b --backends 4 --sessions 16 --max-think 1m"},
	{"agents that just fit", writeManyAgents, "--profile 8b --sessions 42 --max-think 1m"},
	{"too many agents on eight engines", writeManyAgents, "--profile 8b --sessions 56 --max-think 1m"},
	{"a burst of new agents", writeNewAgents, "--profile deepseek-v3 --backends 4 --cache-tokens 350000 --sessions 72 --max-think 2s"},
	{"agents with a tier", writeAgents, "--profile 70b --backends 4 --sessions 32 --max-think 10s --cpu-tier 2"},
	{"agents under auto", writeAgents, "--profile 70b --backends 4 --sessions 24 --max-think 10s --max-active auto"},
	{"agents that wait", writeAgents, "--profile 70b --backends 4 --sessions 32 --max-think 10s --session-wait 4m"},
	{"chats with linear attention", nil, "--workload tenants --attention linear"},
	{"shared prefixes with windows and KV events", nil, "--workload ladder73 --profile 32b --precise --limit 1500 --attention window"},
	{"long answers with linear attention", nil, "--workload long-answers --attention linear"},
	{"agents with windows", writeAgents, "--profile 70b --backends 4 --sessions 16 --max-think 1m --attention window"},
	{"agents with linear attention and a tier", writeAgents, "--profile 70b --backends 4 --sessions 32 --max-think 10s --cpu-tier 2 --attention linear"},
}

func (s situation) isHybrid() bool { return strings.Contains(s.flags, "--attention") }

// mostMeanLoss is the goal for the ratio of the mean latency to the release's, averaged over all
// situations with full attention.
const mostMeanLoss = 1.01

func TestRegressionOfRouting(t *testing.T) {
	if *releaseProgram == "" {
		t.Skip("it needs the last release: make regressions runs it")
	}
	answers := make([][]float64, len(situations)) // each seed's mean latency, divided by the release's
	t.Cleanup(func() { logMeanOfFullAttention(t, answers) })
	for n, s := range situations {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			regression.Judge(t, func(round uint64, figures *regression.Figures) {
				for i := range uint64(seedsPerRound) {
					answers[n] = append(answers[n], s.compare(t, *firstSeed+round*seedsPerRound+i, figures))
				}
			})
		})
	}
}

// logMeanOfFullAttention logs the mean over the situations. It reveals a small loss in all of them
// that would fail no single one.
func logMeanOfFullAttention(t *testing.T, answers [][]float64) {
	var means []float64
	for n, ratios := range answers {
		if len(ratios) > 0 && !situations[n].isHybrid() {
			means = append(means, geometricMean(ratios))
		}
	}
	if len(means) > 0 {
		var out report.Writer
		mean := geometricMean(means)
		out.Goal(mean, mostMeanLoss, "with full attention, answers take %.3f times as long as in the release, as a mean of %d situations; at most %.2f", mean, len(means), mostMeanLoss)
		t.Log(&out)
	}
}

func geometricMean(ratios []float64) float64 {
	logs := 0.0
	for _, ratio := range ratios {
		logs += math.Log(ratio)
	}
	return math.Exp(logs / float64(len(ratios)))
}

// compare runs one seed with both binaries, and returns the ratio of their mean latencies.
func (s situation) compare(t *testing.T, seed uint64, figures *regression.Figures) float64 {
	args := strings.Fields(fmt.Sprintf("simulate --json --seed %d %s", seed, s.flags))
	if s.writeTrace != nil {
		args = append(args, "--trace", s.writeTrace(t, seed))
	}
	current := simulate(t, *currentProgram, args)
	release := simulate(t, *releaseProgram, args)
	if current.Requests != release.Requests || current.Failed > release.Failed {
		t.Fatalf("%d of %d requests have failed, want the release's %d of %d: kvca %s",
			current.Failed, current.Requests, release.Failed, release.Requests, strings.Join(args, " "))
	}
	// A client does not notice a first token that is a few milliseconds later.
	const quickSeconds = 0.1
	figures.AddCost(s.name+": the mean answer", release.AnswerS, current.AnswerS)
	figures.AddCost(s.name+": the mean first token", max(release.TTFT.Mean, quickSeconds), max(current.TTFT.Mean, quickSeconds))
	figures.AddCost(s.name+": the computed prompt tokens", 1-release.HitRate, 1-current.HitRate)
	figures.AddGain(s.name+": the throughput", release.RequestsPerS, current.RequestsPerS)
	return current.AnswerS / release.AnswerS
}

func simulate(t *testing.T, program string, args []string) (r sim.Result) {
	ctx, cancel := context.WithTimeout(t.Context(), runTimeout)
	defer cancel()
	var stderr strings.Builder
	child := exec.CommandContext(ctx, program, args...)
	child.Env = []string{"GOGC=400", "GOMAXPROCS=1"}
	child.Stderr = &stderr
	output, err := child.Output()
	if err == nil {
		err = json.Unmarshal(output, &r)
	}
	if err != nil {
		t.Fatalf("run %s %s: %v\n%.2000s", program, strings.Join(args, " "), err, &stderr)
	}
	return r
}
