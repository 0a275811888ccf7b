package study

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"kvca/bench/lab/report"
	"kvca/internal/heuristic"
)

const heuristicsIntro = `Each heuristic of routing, queueing and session admission is left out in turn. A heuristic stays only while some workload is clearly
worse without it: the mean end-to-end latency rises by 2 %%, or a p99 by 5 %%, beyond a standard error over %d seeds. Where the simulator
lacks the situation, the row names a test, and quotes how that test fails. A test outside bench/sim, proxy and cmd scripts the situation.
It shows that the heuristic acts there, but does not measure a loss under real traffic.
The section "rules" of the study does the same for the rules of the cost.`

// heuristicNeed says why a heuristic exists: by a simulated workload, or else by a test.
type heuristicNeed struct {
	// name is the argument of heuristic.Uses. does says in a few words what the heuristic does.
	name, does string
	// workload describes the situation that needs it.
	workload string
	// setup returns that situation for the simulator. If it is nil, test has a package and a test, such as "./router TestName".
	setup func(*runner) setup
	test  string
}

func allHeuristicNeeds() []heuristicNeed { return slices.Concat(routingHeuristics, queueHeuristics) }

// Heuristics writes the table of the heuristics that Options.Only names, or of all. It needs a build with the tag "study", and runs `go
// test` in the working directory.
func Heuristics(ctx context.Context, o Options, out *report.Writer) error {
	t := &report.Table{Header: []string{"heuristic", "what it does", "workload that needs it", "loss without it"}}
	var verdicts report.Writer
	for _, n := range allHeuristicNeeds() {
		if len(o.Only) > 0 && !slices.Contains(o.Only, n.name) {
			continue
		}
		measure := n.simulate
		if n.setup == nil {
			measure = n.runTest
		}
		loss, isNeeded, err := measure(ctx, o)
		if err != nil {
			return fmt.Errorf("leave out %s: %w", n.name, err)
		}
		t.Add(n.name, n.does, n.workload, loss)
		if !isNeeded {
			verdicts.Check(false, "%s: its workload is not clearly worse without it", n.name)
		}
	}
	out.Printf("# Heuristics\n\n"+heuristicsIntro+"\n\n%s\n", o.Seeds, t)
	out.Append(&verdicts)
	return nil
}

// simulate compares the need's setup with and without the heuristic.
func (n heuristicNeed) simulate(ctx context.Context, o Options) (loss string, isNeeded bool, err error) {
	var s setup
	var with, without sample
	if err := playWithout(ctx, o, "", func(r *runner) { s = n.setup(r); with = r.run(s) }); err != nil {
		return "", false, err
	}
	if err := playWithout(ctx, o, n.name, func(r *runner) { without = r.run(s) }); err != nil {
		return "", false, err
	}
	var cells []string
	for _, p := range clearlyWorse {
		cells = append(cells, p.name+" "+percent(without.above(with, p.metric)))
		isNeeded = isNeeded || without.mean(p.metric) >= p.limit(with, without)
	}
	return strings.Join(cells, ", "), isNeeded, nil
}

// playWithout calls play with a new runner, since a runner remembers its results.
func playWithout(ctx context.Context, o Options, name string, play func(*runner)) error {
	if err := heuristic.LeaveOut(name); err != nil {
		return err
	}
	r := newRunner(ctx, o)
	defer r.fail(nil)
	done := make(chan struct{})
	go func() { // a failure ends this goroutine
		defer close(done)
		play(r)
	}()
	<-done
	return context.Cause(r.ctx)
}

var (
	// lastFailure finds the last message of a test that has failed.
	lastFailure = regexp.MustCompile(`(?s)--- FAIL.*_test\.go:\d+: ([^\n]{1,160})`)
	seedLine    = regexp.MustCompile(`(?m)^.*: seed \d+$`)
)

// runTest runs the need's test without the heuristic.
func (n heuristicNeed) runTest(ctx context.Context, _ Options) (loss string, isNeeded bool, err error) {
	pkg, test, _ := strings.Cut(n.test, " ")
	command := exec.CommandContext(ctx, "go", "test", "-tags", "study", "-vet=off", "-count=1", "-run", "^"+test+"$", pkg)
	command.Env = append(os.Environ(), heuristic.Variable+"="+n.name, "KVCATEST_STUDIES=1")
	output, err := command.CombinedOutput()
	if found := lastFailure.FindSubmatch(seedLine.ReplaceAll(output, nil)); found != nil {
		return fmt.Sprintf("`%s` fails: %s", test, strings.ReplaceAll(string(found[1]), "|", "/")), true, nil
	}
	if err != nil {
		return "", false, errors.Join(err, errors.New(string(output)))
	}
	return fmt.Sprintf("`%s` passes", test), false, nil
}
