package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strings"

	"kvca/bench/report"
	"kvca/bench/study"
)

// runStudy simulates policies in virtual time and prints a report. It returns errBroken if a check
// has failed.
func runStudy(ctx context.Context, args []string) error {
	var o study.Options
	f := flag.NewFlagSet("study", flag.ContinueOnError)
	dir := f.String("out", "", "folder that also gets the report, as report.md")
	traces := f.String("traces", "bench/trace/testdata", "folder with mooncake_conversation.jsonl.gz and agent_sessions.jsonl.gz")
	only := f.String("only", "", "sections, with commas between them; all if empty")
	f.IntVar(&o.Seeds, "seeds", 3, "seeds, 1 to 100")
	f.Uint64Var(&o.FirstDraw, "first-draw", 1, "number of the first of -draws; tune with those below 10000")
	f.Uint64Var(&o.Draws, "draws", 0, "how many draws the sections random and auto play, up to 10000; 0 for the reported ones")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.Seeds < 1 || o.Seeds > 100 {
		return errors.New("-seeds: want 1 to 100")
	}
	if o.Draws > 10_000 {
		return errors.New("-draws: want 0 to 10000")
	}
	o.Only = strings.FieldsFunc(*only, func(r rune) bool { return r == ',' })
	file := ""
	if *dir != "" {
		file = "report.md"
	}
	out, err := report.New(os.Stdout, *dir, file, "go run ./bench/run study "+strings.Join(args, " "))
	if err != nil {
		return err
	}
	o.Conversations = filepath.Join(*traces, "mooncake_conversation.jsonl.gz")
	o.Agents = filepath.Join(*traces, "agent_sessions.jsonl.gz")
	if err := study.Run(ctx, o, out); err != nil {
		return err
	}
	if out.Broken {
		return errors.Join(out.Close(), errBroken)
	}
	return out.Close()
}
