package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/goleak"

	"kvca/bench/sim/load"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// TestMain also serves fake backends, which a rig starts by running its own program.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "fake" {
		main()
		return
	}
	goleak.VerifyTestMain(m)
}

// testRig builds kvca. A failed check fails the test.
func testRig(t *testing.T) *rig {
	t.Helper()
	s := newSettings(t.Name(), "")
	s.kvca = filepath.Join(t.TempDir(), "kvca")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-ldflags", "-s -w", "-o", s.kvca, "kvca/cmd/kvca").CombinedOutput(); err != nil {
		t.Fatalf("build kvca: %v\n%s", err, out)
	}
	r, err := newRig(t.Context(), s, load.FakeConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() || r.Broken {
			for _, n := range r.nodes {
				t.Logf("%s: %s", n.Place.Name, n.Log())
			}
		}
		if err := r.close(nil); err != nil {
			t.Error(err)
		}
	})
	return r
}

func TestFailedCheckFailsTheCommand(t *testing.T) {
	c := onRig("test", "", func(*flag.FlagSet) scenario {
		return func(_ context.Context, r *rig) error {
			r.CheckNil(errors.New("on purpose"), "the first")
			r.Check(true, "the second")
			return nil
		}
	})
	if err := c.run(t.Context(), nil); !errors.Is(err, errBroken) {
		t.Errorf("error %v", err)
	}
}

// Package cluster judges the times of recovery, in virtual time.
func TestLostNodesFailNoRequestAndReturn(t *testing.T) {
	longtest.SkipIfShort(t)
	r := testRig(t)
	if err := r.setUp(t.Context(), drillFakes(), clusterNodes); err != nil {
		t.Fatal(err)
	}
	for _, d := range []drill{killDrill, stopDrill} {
		d.lasts = min(d.lasts, 3*time.Second)
		if err := r.runDrill(t.Context(), d); err != nil {
			t.Fatal(err)
		}
	}
}

// Chance moves the hit rate of this short workload by about 0.014 with round-robin. The tolerance is
// four times that, while the policies are 0.29 apart.
func TestStudySimulatorAgreesWithProcesses(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	r := testRig(t)
	for policy, nodes := range map[string]int{"cost": 3, "round-robin": 1} {
		compareWithProcesses(t, r, worldCase{policy: policy, nodes: nodes}, 30*time.Second, 0.06)
	}
}

func TestSimulatorAgreesWithOneProcess(t *testing.T) {
	longtest.SkipIfShort(t)
	compareWithProcesses(t, testRig(t), worldCase{policy: "cost", nodes: 1}, 10*time.Second, 0.12)
}

func compareWithProcesses(t *testing.T, r *rig, c worldCase, arrivals time.Duration, tolerance float64) {
	c.speedup = 10
	c.cacheTokens = 6000
	c.workload = trace.TenantOptions{
		Tenants: 12, SystemTokens: 500, Rate: 4, Duration: arrivals, Turns: 3, Think: 3 * time.Second, QuestionTokens: 150, AnswerTokens: 20,
	}
	if err := c.compare(t.Context(), r, tolerance); errors.Is(err, errTooSlow) {
		t.Skipf("the hit rate would measure the machine: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
}

func TestRoutingKindsMatchWhatTheyShouldAndAreTimed(t *testing.T) {
	f, err := newRoutingFleet(10, 640)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{0, 62, 16} {
		kind := routingKinds[i]
		if d, err := f.router.Explain(f.request(kind), f.backends); err != nil || d.MatchedBlocks != want {
			t.Errorf("%s: %+v, %v, want %d blocks matched", kind.name, d, err, want)
		}
		if h, err := f.measure(t.Context(), kind, 2, 200); err != nil || h.Count() != 200 {
			t.Errorf("%s: %d timed, %v", kind.name, h.Count(), err)
		}
	}
}

func TestOnlyAFinishedMeasurementReplacesTheReport(t *testing.T) {
	const old = "the last run"
	for name, c := range map[string]struct {
		measure  func(r *rig, interrupt func()) error
		replaced bool
	}{
		"finished":     {func(*rig, func()) error { return nil }, true},
		"failed check": {func(r *rig, _ func()) error { r.Check(false, "a promise"); return nil }, true},
		"error":        {func(*rig, func()) error { return errors.New("on purpose") }, false},
		"interrupted":  {func(_ *rig, interrupt func()) error { interrupt(); return nil }, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := filepath.Join(dir, "results", "a.txt")
			if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(file, []byte(old), 0o600); err != nil {
				t.Fatal(err)
			}
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			command := onRig("test", "", func(*flag.FlagSet) scenario {
				return func(_ context.Context, r *rig) error { return c.measure(r, interrupt) }
			})
			runErr := command.run(ctx, []string{"-dir", dir, "-out", "a.txt"})
			text, err := os.ReadFile(file)
			if err != nil || (string(text) != old) != c.replaced {
				t.Errorf("after a run with error %v the report is %q, %v; want replaced: %t", runErr, text, err, c.replaced)
			}
		})
	}
}
