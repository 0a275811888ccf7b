package admissiontest

import (
	"flag"
	"fmt"
	"math"
	"os"
	"testing"

	"kvca/bench/lab/report"
	"kvca/internal/heuristic"
)

var reportDir = flag.String("out", "", "the directory that gets the report on heuristics, as queue.md")

// measuredFigure is a figure of a run that a heuristic improves.
type measuredFigure struct {
	name string
	of   func(run) float64
	// worse is +1 if a higher value is worse, and -1 otherwise.
	worse float64
}

var (
	batchThroughput = measuredFigure{"the batches' part of the fleet's throughput", func(r run) float64 { return r.Work }, -1}
	chatTokenTime   = measuredFigure{"the chats' time per token, ms", func(r run) float64 { return 1000 * r.SecondsPerToken }, +1}
)

// heuristicNeeds has the queue's heuristics that have a switch, each with a draw that needs it.
var heuristicNeeds = []struct {
	heuristic, does, workload string
	seed                      uint64
	figure                    measuredFigure
}{
	{
		heuristic: "engine-backlog", does: "counts the prefill that an engine's metrics still show after its timers have ended",
		workload: "chats join a batch on two slow engines with sliding windows", seed: firstVisit + 1864, figure: batchThroughput,
	},
	{
		heuristic: "memory-ratio-decay", does: "lets the correction of booked memory decay towards none",
		workload: "chats beside a batch on SGLang with linear attention", seed: firstHybrid + 1155, figure: batchThroughput,
	},
	{
		heuristic: "long-first-responses", does: "assumes long responses until a batch's first ones have ended",
		workload: "chats beside a batch on SGLang with linear attention", seed: firstHybrid + 1155, figure: batchThroughput,
	},
	{
		heuristic: "pending-prefill-debt", does: "charges a batch for the prompts that are pending when chats start",
		workload: "chats beside a batch on one slow engine", seed: 1404, figure: chatTokenTime,
	},
	{
		heuristic: "demand-review", does: "estimates a queued request's cached prompt again",
		workload: "two teams on llama.cpp", seed: 2279, figure: batchThroughput,
	},
}

// runsOfADraw is how often a draw is repeated. Its runs differ, because Go's scheduler is random.
const runsOfADraw = 8

const heuristicsIntro = `# Heuristics of the queue

Each row runs one draw of ` + "`make admission`" + ` with and without one heuristic, %d times each. The cells have the mean and its standard error.
The draws were chosen to show the loss, so a typical fleet loses less.

%s
`

// TestLossWithoutEachHeuristic compares each draw with and without its heuristic. It fails only if
// the draw is clearly better without the heuristic, and marks a loss that could be chance.
func TestLossWithoutEachHeuristic(t *testing.T) {
	if heuristic.LeaveOut("") != nil {
		t.Skip(`it needs the build tag "study": make heuristics runs it`)
	}
	const clearErrors = 3 // a difference of this many standard errors is not chance
	table := &report.Table{Header: []string{"heuristic", "what it does", "workload that needs it", "figure", "with it", "without it", "loss"}}
	for _, n := range heuristicNeeds {
		with := measureWithout(t, "", newDraw(n.seed), n.figure)
		without := measureWithout(t, n.heuristic, newDraw(n.seed), n.figure)
		loss := n.figure.worse * (without.mean - with.mean)
		noise := clearErrors * math.Hypot(with.standardError, without.standardError)
		cell := fmt.Sprintf("%.0f %%", 100*loss/with.mean)
		if loss < -noise {
			t.Errorf("%s: -draws %d is better without it", n.heuristic, n.seed)
		} else if loss <= noise {
			cell += ", could be chance"
		}
		table.Add(n.heuristic, n.does, n.workload, n.figure.name, with, without, cell)
	}

	file := ""
	if *reportDir != "" {
		file = "queue.md"
	}
	out, err := report.New(os.Stdout, *reportDir, file, "make heuristics")
	if err != nil {
		t.Fatal(err)
	}
	out.Printf(heuristicsIntro, runsOfADraw, table)
	if err := out.Close(); err != nil {
		t.Error(err)
	}
}

// meanOfRuns is a figure's mean over the repeats of one draw.
type meanOfRuns struct{ mean, standardError float64 }

func (m meanOfRuns) String() string { return fmt.Sprintf("%.3f ± %.3f", m.mean, m.standardError) }

// measureWithout runs a draw without the named heuristic, or with all heuristics if name is empty.
func measureWithout(t *testing.T, name string, d draw, figure measuredFigure) meanOfRuns {
	t.Setenv(heuristic.Variable, name) // each run is a child process
	var sum, squares float64
	for range runsOfADraw {
		r, err := thisVersion.play(t.Context(), d, withAuto)
		if err != nil {
			t.Fatal(err)
		}
		value := figure.of(r)
		sum += value
		squares += value * value
	}
	mean := sum / runsOfADraw
	variance := max(squares-sum*mean, 0) / (runsOfADraw - 1)
	return meanOfRuns{mean, math.Sqrt(variance / runsOfADraw)}
}
