package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/engine"
	"kvca/cmd/kvca/config"
	"kvca/cmd/kvca/internal/plan"
	"kvca/cmd/kvca/internal/recording"
)

// fitProfile is what a fit starts from, unless --profile names another.
const fitProfile = "32b"

func modelFlag() cli.Flag {
	return &cli.StringFlag{Name: "model", Usage: "`MODEL` of a recording whose requests are played", DefaultText: "the busiest"}
}

func planCommand() *cli.Command {
	return &cli.Command{
		Name:      "plan",
		Usage:     "estimate how many engines recorded traffic needs, with KVCA and with round-robin",
		ArgsUsage: "FILE",
		Description: "Fits simulated engines to a file of kvca record, shows how well they match it, and searches the smallest fleet that\n" +
			"meets the target. It also tries a CPU tier, KV events and a cap on prefill chunks. Needs no engine and no GPU.",
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "ttft-p90", Usage: "the target: 90 % of first tokens come within this `DURATION`", Value: 2 * time.Second},
			modelFlag(),
			&cli.StringFlag{Name: "profile", Usage: "`PROFILE` of engines that the fit starts from: 8b, 32b or 70b", Value: fitProfile},
			&cli.StringFlag{Name: "html", Usage: "also write a self-contained page with the curves to `FILE`"},
			&cli.BoolFlag{Name: "json", Usage: "print one JSON object", DisableDefaultText: true},
		},
		Action: func(c *cli.Context) error {
			p, err := makePlan(c)
			if err != nil {
				return err
			}
			return writePlan(c, p)
		},
	}
}

func makePlan(c *cli.Context) (*plan.Plan, error) {
	files, err := arguments(c)
	if err != nil {
		return nil, err
	}
	if len(files) != 1 {
		return nil, fmt.Errorf("plan: got %s: want one, from kvca record", count(len(files), "file"))
	}
	var wrong config.Faults
	target := c.Duration("ttft-p90")
	base, err := engine.ProfileNamed(c.String("profile"))
	wrong.Want(err == nil, "profile", "%v", err)
	wrong.Want(target >= time.Millisecond, "ttft-p90", "%v: want 1ms or more", target)
	trace, _ := os.Stat(files[0]) // a missing file is the same as no other
	page, _ := os.Stat(c.String("html"))
	wrong.Want(!os.SameFile(trace, page), "html", "%s is the recording: want another file", files[0])
	if err := wrong.Err(); err != nil {
		return nil, err
	}
	r, err := recording.Open(files[0], c.String("model"))
	if err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	if isTerminal(c.App.ErrWriter) {
		fmt.Fprintln(c.App.ErrWriter, "simulating; a long recording takes a minute or two")
	}
	return plan.New(c.Context, r, base, target)
}

func writePlan(c *cli.Context, p *plan.Plan) (err error) {
	if c.Bool("json") {
		err = json.NewEncoder(c.App.Writer).Encode(p)
	} else {
		err = p.WriteText(c.App.Writer)
	}
	if path := c.String("html"); path != "" && err == nil {
		var page bytes.Buffer
		err = cmp.Or(p.WriteHTML(&page), os.WriteFile(path, page.Bytes(), 0o644))
	}
	if err != nil {
		return fmt.Errorf("write the plan: %w", err)
	}
	return nil
}
