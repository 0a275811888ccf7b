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

// runStudy simulates policies in virtual time and prints a report. Broken promises stand in the
// report and don't fail the command.
func runStudy(ctx context.Context, args []string) error {
	o := study.Options{Conversations: "bench/trace/testdata/mooncake_500.jsonl.gz", Agents: "bench/trace/testdata/agents_5.jsonl.gz"}
	f := flag.NewFlagSet("study", flag.ContinueOnError)
	dir := f.String("out", "", "folder that also gets the report, as report.md")
	traces := f.String("traces", "", "folder with mooncake_conversation.jsonl.gz and agent_sessions.jsonl.gz; the repository's excerpts if empty")
	only := f.String("only", "", "sections, with commas between them; all if empty")
	f.IntVar(&o.Seeds, "seeds", 3, "seeds, 1 to 100")
	if err := f.Parse(args); err != nil {
		return err
	}
	if o.Seeds < 1 || o.Seeds > 100 {
		return errors.New("-seeds: want 1 to 100")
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
	if *traces == "" {
		out.Printf("**Only excerpts of the recorded traces were played, so their figures mean little.**\n\n")
	} else {
		o.Conversations, o.Agents = filepath.Join(*traces, "mooncake_conversation.jsonl.gz"), filepath.Join(*traces, "agent_sessions.jsonl.gz")
	}
	if err := study.Run(ctx, o, out); err != nil {
		return err
	}
	return out.Close()
}
