package main

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"kvca/bench/engine"
	"kvca/bench/trace"
	"kvca/cmd/kvca/internal/plan"
	"kvca/cmd/kvca/internal/recording"
)

// openRecording reads a file of kvca record, and takes from it what no flag has set. For any other
// input it returns recording.ErrOtherFormat, and so it does for a pipe, which can be read only once.
func (s *simulateSettings) openRecording(c *cli.Context) (*trace.Trace, error) {
	if info, err := os.Stat(s.file); err != nil || !info.Mode().IsRegular() {
		return nil, recording.ErrOtherFormat
	}
	r, err := recording.Open(s.file, c.String("model"))
	if err != nil {
		return nil, err
	}
	if s.sessions != 0 || s.maxThink != 0 {
		r.Warnings = append(r.Warnings, "a recording has its own times: --sessions and --max-think do not apply")
	}
	if s.limit > 0 {
		r.Lines = r.Lines[:min(s.limit, len(r.Lines))]
	}
	if !c.IsSet("backends") {
		s.backends = r.Fleet.Engines
	}
	if !c.IsSet("profile") {
		if err := s.fitEngines(c, r); err != nil {
			return nil, err
		}
	}
	for _, warning := range r.Warnings {
		fmt.Fprintln(c.App.ErrWriter, "warning:", warning)
	}
	t, err := plan.Trace(r.Lines, s.speed)
	if err != nil {
		return nil, err
	}
	t.Name = filepath.Base(s.file)
	return t, nil
}

func (s *simulateSettings) fitEngines(c *cli.Context, r *recording.Recording) error {
	base, _ := engine.ProfileNamed(fitProfile) // a known name
	fit, err := plan.NewFit(c.Context, r, base)
	if err != nil {
		return err
	}
	if !fit.SpeedsFitted {
		r.Warnings = append(r.Warnings, "too few answers were streamed to fit speeds, so they are those of --profile "+fitProfile)
	}
	s.fitted, s.profile = &fit.Config.Profile, fmt.Sprintf("fitted (%v)", fit)
	if !c.IsSet("slots") {
		s.slots = fit.Config.Slots
	}
	if !c.IsSet("cpu-tier") {
		s.cpuTier = fit.Config.CPUTier
	}
	return nil
}
