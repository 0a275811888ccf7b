package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/plan"
	"kvca/cmd/kvca/internal/recording"
)

// open reads or generates the trace, and sets the engines: from the flags, the file and the profile, in that order.
func (s *simulateSettings) open(c *cli.Context) (*trace.Trace, error) {
	progress := new(plan.Progress)
	stop := showProgress(c.App.ErrWriter, func() string { return describeProgress(progress) })
	s.trace.file.Progress = &progress.Lines
	r, err := s.read()
	var fit *plan.Fit
	if err == nil {
		e := s.trace.engines
		e.Unfitted = e.Profile != "" || s.workload != ""
		if r.Fleet.Engines == 0 && c.IsSet("backends") {
			e.Count = s.backends
			// With both speeds, --backends is the fleet to try, which need not be the one that served the file.
			e.KeepGrowth = e.PrefillSpeed > 0 && e.DecodeSpeed > 0
		}
		fit, err = plan.NewFit(c.Context, r, e, progress)
	}
	stop()
	if err != nil {
		return nil, err
	}
	s.takeEngines(c, r, fit)
	if flags := fit.FittedFlags(); flags != "" && r.Fleet.Engines == 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the engines are fitted as if %d had served this file, and another --backends gives other engines: "+
			"to compare fleets of these, add %s", s.backends, flags))
	}
	if r.Partial {
		from, to := r.Period(r.Lines)
		r.Warnings = append(r.Warnings, fmt.Sprintf("memory does not hold all %d requests, so only their peak is played, from %s to %s: --from and --to choose another time", r.FileRequests, from, to))
	}
	for _, warning := range slices.Concat(r.Warnings, fit.Notes) {
		fmt.Fprintln(c.App.ErrWriter, "warning:", warning)
	}
	t := plan.Workload(r, s.speed)
	if s.file != "" {
		name := strings.TrimSuffix(strings.TrimSuffix(filepath.Base(s.file), ".gz"), ".jsonl")
		t.Name = fmt.Sprintf("%s (%s)", name, r.Format)
	}
	return t, nil
}

func (s *simulateSettings) read() (*recording.Recording, error) {
	if s.file != "" {
		s.trace.file.Seed, s.trace.file.Speed, s.trace.file.Limit = s.seed, s.speed, s.limit
		s.trace.file.Whole = true
		return s.trace.open(s.file)
	}
	t := workloads[s.workload](s.seed, s.speed)
	t.Lanes = s.trace.file.Lanes
	if err := keepFirst(t, s.limit); err != nil {
		return nil, fmt.Errorf("generate %s: %w", s.workload, err)
	}
	return &recording.Recording{Sessions: t}, nil
}

// takeEngines takes from a fit what no flag has set.
func (s *simulateSettings) takeEngines(c *cli.Context, r *recording.Recording, fit *plan.Fit) {
	s.profile, s.engine = fit.Config.Profile, fit.String()
	s.match = fit.Match
	if !c.IsSet("backends") {
		s.backends = cmp.Or(r.Fleet.Engines, s.backends)
	}
	if !c.IsSet("slots") {
		s.slots = fit.Config.Slots
	}
	if !c.IsSet("cpu-tier") {
		s.cpuTier = fit.Config.CPUTier
	}
}
