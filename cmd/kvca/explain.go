package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"text/tabwriter"

	"github.com/urfave/cli/v2"

	"kvca/internal/printable"
	"kvca/router/plan"
	"kvca/state/cbr"
)

func explainCommand() *cli.Command {
	return &cli.Command{
		Name:      "explain",
		Usage:     "ask a node where it would send a request, and why",
		ArgsUsage: "[FILE]",
		Description: examples(
			"kvca explain request.json",
			"kvca explain --admin gw-1:8081 --token-file admin.token --endpoint /v1/messages request.json",
		) + "\n\n" +
			"Reads the request's body from FILE, or from standard input. Nothing is sent to a backend,\n" +
			"and no load is reserved.",
		Flags: append(adminFlags(),
			&cli.StringFlag{Name: "endpoint", Value: cbr.Chat.String(), Usage: "`PATH` that the request is for"},
			&cli.StringFlag{Name: "tenant", Usage: "`NAME` of the tenant whose settings, sessions and earlier requests apply"}),
		Action: explain,
	}
}

func explain(c *cli.Context) error {
	body, err := argumentOrInput(c)
	if err != nil {
		return err
	}
	path := "/explain?endpoint=" + url.QueryEscape(c.String("endpoint")) + "&tenant=" + url.QueryEscape(c.String("tenant"))
	answer, err := newAdminClient(c).call(c.Context, http.MethodPost, path, bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("explain: %w", err)
	}
	if c.Bool("json") {
		return writeRaw(c.App.Writer, answer)
	}
	var d struct {
		plan.Decision
		Note string
		Room *int // how many more requests the model's backends take; nil without a queue
	}
	if err := readAnswer(answer, &d); err != nil {
		return fmt.Errorf("explain: %w", err)
	}
	if d.Note != "" {
		fmt.Fprintf(c.App.Writer, "%s\n\n", d.Note)
	}
	if d.Room != nil && *d.Room == 0 {
		fmt.Fprint(c.App.Writer, "No backend has capacity, so this request would wait in the queue. The choice below ignores the concurrency limits.\n\n")
	}
	return writeDecision(c.App.Writer, &d.Decision)
}

// argumentOrInput reads the file that the argument names, or standard input.
func argumentOrInput(c *cli.Context) ([]byte, error) {
	args, err := arguments(c)
	switch {
	case err != nil:
		return nil, err
	case len(args) > 1:
		return nil, errors.New("explain: want one file at most")
	case len(args) == 0 || args[0] == "-":
		return readInput(c.App.Reader)
	}
	f, err := os.Open(args[0])
	if err != nil {
		return nil, fmt.Errorf("explain: %w", err)
	}
	defer f.Close()
	return readInput(f)
}

// writeRaw prints a JSON response with terminal control characters escaped.
func writeRaw(w io.Writer, answer []byte) error {
	_, err := fmt.Fprintln(w, printable.Lines(string(bytes.TrimSpace(answer))))
	return err
}

// writeDecision prints the choice, and a row for each backend of the model. The owner is the node
// that keeps the backends' loads, and so makes the choice.
func writeDecision(out io.Writer, d *plan.Decision) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	degraded := ""
	if d.Degraded {
		degraded = " (degraded: the owner could not be asked)"
	}
	fmt.Fprintf(w, "backend\t%s\n", d.Backend)
	if d.Prefill != "" {
		fmt.Fprintf(w, "prefill\t%s\n", d.Prefill)
	}
	fmt.Fprintf(w, "reason\t%s\n", d.Reason)
	fmt.Fprintf(w, "phase\t%s\n", d.Phase)
	fmt.Fprintf(w, "policy\t%s\n", d.Policy)
	fmt.Fprintf(w, "blocks\t%d of %d matched, %d novel (%s)\n", d.MatchedBlocks, d.ChainBlocks, d.NovelBlocks, d.BlockUnit)
	if d.Session != "" {
		fmt.Fprintf(w, "session\t%s\n", d.Session)
	}
	if d.PrefixChange != "" {
		fmt.Fprintf(w, "prefix\tdiffers from the last turn at %s\n", d.PrefixChange)
	}
	fmt.Fprintf(w, "owner\t%s%s\n\n", d.Owner, degraded)
	fmt.Fprintln(w, "CANDIDATE\tELIGIBLE\tMATCHED\tLOAD\tCOST\tWHY")
	for _, b := range d.Candidates {
		why := b.Why
		if b.Reason != "" {
			why += " (" + b.Reason + ")"
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%.0f\t%.0f\t%s\n", b.Backend, yesNo(b.Eligible), b.MatchedBlocks, b.Load, b.Cost, why)
	}
	writeCostTerms(w, d.Candidates)
	return w.Flush()
}

// writeCostTerms prints what the eligible candidates' costs consist of. Only the cost policy has
// terms.
func writeCostTerms(w io.Writer, candidates []plan.Candidate) {
	if !slices.ContainsFunc(candidates, func(c plan.Candidate) bool { return c.Terms != plan.CostTerms{} }) {
		return
	}
	fmt.Fprintln(w, "\nCOST OF\tQUEUE\tPREFILL\tDECODE\tSESSION\tLOADING\tZONE")
	for _, c := range candidates {
		if t := c.Terms; c.Eligible {
			fmt.Fprintf(w, "%s\t%.0f\t%.0f\t%.0f\t%.0f\t%.0f\t%.0f\n", c.Backend, t.Queue, t.Prefill, t.Decode, t.Session, t.Loading, t.Zone)
		}
	}
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
