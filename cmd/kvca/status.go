package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/internal/statusview"
	"kvca/proxy"
)

// failingLevels has the levels of a summary that each value of --fail-on fails on.
var failingLevels = map[string][]string{"fault": {"fault"}, "warning": {"fault", "warning"}}

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show whether all is well, and how tenants, models and backends fare",
		Description: examples(
			"kvca status",
			"kvca status --admin gw-1:8081 --watch",
			"kvca status --fail-on fault",
		) + "\n\n" +
			"Asks one node's admin API for the last minute of the whole cluster. CACHED is the share of prompt tokens that\n" +
			"came from a cache, and SHARE a tenant's part of the engines' use. TTFT is the time to the first token, and TPOT\n" +
			"that per output token. Each finding says what is wrong, what that costs and what to do.",
		Flags: append(adminFlags(),
			&cli.BoolFlag{Name: "watch", Usage: "refresh every second", DisableDefaultText: true},
			&cli.StringFlag{Name: "fail-on", Usage: "exit with 1 if the summary has this `LEVEL` or a worse one: fault or warning"},
			&cli.BoolFlag{Name: "details", Usage: "list all tenants and models, and add further figures, addresses, capacities, owners, the block map and the KV index", DisableDefaultText: true}),
		Action: func(c *cli.Context) error {
			switch level := c.String("fail-on"); {
			case c.IsSet("fail-on") && failingLevels[level] == nil:
				return fmt.Errorf("status: --fail-on %q: want fault or warning", level)
			case !c.Bool("watch"):
				return showStatus(c)
			case level != "":
				return errors.New("status: --fail-on judges one status, and --watch shows many: keep one")
			}
			return watchStatus(c)
		},
	}
}

func showStatus(c *cli.Context) error {
	status, raw, err := fetchStatus(c.Context, newAdminClient(c))
	if err != nil {
		return fmt.Errorf("status: %w", err)
	}
	if c.Bool("json") {
		err = writeRaw(c.App.Writer, raw)
	} else {
		err = statusview.Write(c.App.Writer, status, statusview.Options{Width: outputWidth(c.App.Writer), Details: c.Bool("details")})
	}
	if summary := cmp.Or(status.Summary, proxy.Summarize(status)); err == nil && slices.Contains(failingLevels[c.String("fail-on")], summary.Level) {
		return fmt.Errorf("status: %s", summary.Text)
	}
	return err
}

func fetchStatus(ctx context.Context, admin adminClient) (*proxy.Status, []byte, error) {
	raw, err := admin.call(ctx, http.MethodGet, "/cluster/status", nil)
	if err != nil {
		return nil, nil, err
	}
	s := new(proxy.Status)
	if err := readAnswer(raw, s); err != nil {
		return nil, nil, err
	}
	return s, raw, nil
}

// outputWidth returns the terminal's width. For a pipe it is that of the variable COLUMNS, or 0.
func outputWidth(w io.Writer) int {
	file, _ := w.(*os.File)
	if width, _, ok := terminalSize(file); ok {
		return width
	}
	width, _ := strconv.Atoi(os.Getenv("COLUMNS"))
	return width
}
