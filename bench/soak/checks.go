package soak

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"kvca/bench/report"
	"kvca/bench/testbed"
	"kvca/proxy"
)

// check reports what failed and what is left, once the clients have ended.
func (w *World) check(ctx context.Context) error {
	w.checkRequests()
	prompts := w.Clients.Asked(w.Recent, 200)
	err := testbed.AwaitNodes(ctx, w.Cluster.Nodes, testbed.Whole, testbed.Owned, backendsHealthy, testbed.AtRest, enginesIdle(w.engines...))
	w.out.CheckNil(err, "no load was left on any node or backend")
	held, err := w.awaitAgreement(ctx, prompts)
	w.out.CheckNil(err, "all nodes agree on where %d recent prompts are cached, and find %d", len(prompts), held)
	if err := errors.Join(w.recordPeakRSS(), w.recordBodies(ctx, w.engines...)); err != nil {
		return err
	}
	w.checkBodies()
	w.checkPeaks()
	for i, n := range w.Cluster.Nodes {
		after, err := n.AwaitHandles(ctx, w.handles[i])
		w.out.CheckNil(err, "%s had %+v before and %+v after", n.Place.Name, w.handles[i], after)
		const most = mapBytes + testbed.BaseMemory
		w.out.Check(w.peakRSS[i] < most, "%s had at most %d MB resident, promised under %.0f", n.Place.Name, w.peakRSS[i]/1e6, most/1e6)
	}
	for _, metric := range [][]string{{"kvca_panics_total"}, {"kvca_config_reload_total", "result", "error"}} {
		n, err := testbed.SumMetric(ctx, w.Cluster.Nodes, metric[0], metric[1:]...)
		if err != nil {
			return err
		}
		w.out.Check(n == 0, "%s is %.0f", strings.Join(metric, " "), n)
	}
	crashes, err := Crashes(w.env.Dir)
	w.out.Check(len(crashes) == 0, "%d log lines show a crash %.500q", len(crashes), crashes)
	return err
}

func (w *World) checkRequests() {
	c := &w.Clients
	t := &report.Table{Header: []string{"kind", "requests", "failed"}}
	for k := range kinds {
		if sent := c.sent[k].Load(); sent > 0 {
			t.Add(k, sent, c.failed[k].Load())
		}
	}
	w.out.Printf("\n%s\n%d sent again on a new connection, %d lines in the access log of node-0\n", t, c.again.Load(), w.log.Lines())
	if c.sent[OtherModel].Load() > 0 {
		w.out.Check(c.fallbacks.Load() > 0, "%d answers were of a fallback model", c.fallbacks.Load())
	}
	v := c.History.Judge()
	for why, n := range v.Excused {
		w.out.Printf("%d failed since %s\n", n, why)
	}
	for i := range min(len(v.Broken), 20) {
		w.out.Printf("not excused: %v\n", &v.Broken[i])
	}
	w.out.Check(len(v.Broken) == 0 && v.Dropped == 0, "%d requests failed that are not excused, %d not looked at", len(v.Broken), v.Dropped)
	w.out.Check(v.Faults > 0, "%d faults were done", v.Faults)
}

func (w *World) recordPeakRSS() error {
	for i, n := range w.Cluster.Nodes {
		usage, err := testbed.UsageOf(n.PID)
		if err != nil {
			return fmt.Errorf("%s: %w: %s", n.Place.Name, err, n.Log())
		}
		w.peakRSS[i] = max(w.peakRSS[i], usage.HighWater)
	}
	return nil
}

var backendsHealthy = testbed.EachBackend(func(b proxy.BackendStatus) bool { return b.Health == "healthy" })

// enginesIdle checks that the engines serve no request.
func enginesIdle(engines ...*testbed.Fakes) testbed.Check {
	return func(ctx context.Context, _ []*testbed.Node) error {
		for _, e := range engines {
			if s, err := e.Stats(ctx); err != nil || s.Active() > 0 {
				return cmp.Or(err, fmt.Errorf("%s serves %d requests", e.URLs[0], s.Active()))
			}
		}
		return nil
	}
}

// recordBodies keeps the engines' counts of checked bodies, which end with their processes.
func (w *World) recordBodies(ctx context.Context, engines ...*testbed.Fakes) error {
	for _, e := range engines {
		s, err := e.Stats(ctx)
		if err != nil {
			return err
		}
		w.bodies[e.Child] = s.Backends
	}
	return nil
}

func (w *World) checkBodies() {
	var checked, corrupt int64
	for _, backends := range w.bodies {
		for _, b := range backends {
			checked += b.Checked
			corrupt += b.Corrupt
		}
	}
	w.out.Check(checked > 0 && corrupt == 0, "%d of %d bodies at the engines differed from what their clients sent", corrupt, checked)
}

// peakFactor is by how much an engine may exceed its share of --max-active. Routing allows three times
// the share, by loads that lag while nodes are stopped or parted.
const peakFactor = 4

// checkPeaks checks the most requests that any engine had at once.
func (w *World) checkPeaks() {
	if w.MaxActive == 0 {
		return
	}
	var peak int64
	for _, backends := range w.bodies {
		for _, b := range backends {
			peak = max(peak, b.Peak)
		}
	}
	share := int64(w.MaxActive * maxWeight)
	w.out.Check(peak <= peakFactor*share, "an engine had at most %d requests at once, with %d slots for the greatest weight and %d allowed", peak, share, peakFactor*share)
}

// awaitAgreement waits until all nodes believe the same of each of the prompts, and that most of
// them are held by a backend. It returns how many are.
func (w *World) awaitAgreement(ctx context.Context, bodies [][]byte) (held int, err error) {
	if len(bodies) == 0 {
		return 0, errors.New("no prompt was answered of late")
	}
	_, err = testbed.Await(ctx, testbed.SettleTime, func(ctx context.Context) error {
		held = 0
		for i, body := range bodies {
			is, err := w.agree(ctx, body)
			if err != nil {
				return fmt.Errorf("prompt %d of %d: %w", i+1, len(bodies), err)
			}
			if is {
				held++
			}
		}
		return nil
	})
	if err == nil && held <= len(bodies)/2 {
		err = errors.New("most are held by no backend")
	}
	return held, err
}

// agree returns an error if two nodes disagree on which backends hold how much of a prompt, and
// reports whether any holds some. Where they would send it is not compared: the policy two-phase
// asks only for the load when a conversation begins, and all are idle.
func (w *World) agree(ctx context.Context, body []byte) (is bool, err error) {
	var first string
	for i, n := range w.Cluster.Nodes {
		d, err := n.Explain(ctx, body)
		if err != nil {
			return false, err
		}
		held := fmt.Sprintf("of %d blocks", d.ChainBlocks)
		for _, c := range d.Candidates {
			is = is || c.MatchedBlocks > 0
			if c.MatchedBlocks > 0 || !c.Eligible {
				held += fmt.Sprintf(", %d at %s (eligible: %t)", c.MatchedBlocks, c.Backend, c.Eligible)
			}
		}
		if i == 0 {
			first = held
		}
		if held != first {
			return false, fmt.Errorf("%s believes %s, but %s %s", w.Cluster.Nodes[0].Place.Name, first, n.Place.Name, held)
		}
	}
	return is, nil
}

// crash is what the Go runtime and the gateway write where something is wrong inside.
var crash = regexp.MustCompile(`(?m)^(panic: |fatal error: |goroutine \d+ \[|WARNING: DATA RACE|unexpected fault).*|.*(?:msg=panic|internal_error|"panic).*`)

// Crashes returns the log lines in a folder that show a panic, a race or an internal error.
func Crashes(dir string) ([]string, error) {
	logs, err := filepath.Glob(filepath.Join(dir, "node-*.log"))
	if err != nil {
		return nil, err
	}
	var found []string
	for _, path := range logs {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read log: %w", err)
		}
		for _, line := range crash.FindAllString(string(text), 10) {
			found = append(found, filepath.Base(path)+": "+line)
		}
	}
	return found, nil
}
