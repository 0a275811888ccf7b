package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/internal/statusview"
	"kvca/proxy"
)

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show whether all is well, and how tenants, models and backends fare",
		Description: examples(
			"kvca status",
			"kvca status --admin gw-1:8081 --watch",
		) + "\n\n" +
			"Asks one node's admin API for the last minute of the whole cluster. CACHED is the share of prompt tokens that\n" +
			"came from a cache, and SHARE a tenant's part of the engines' use. TTFT is the time to the first token, and TPOT\n" +
			"that per output token. Each finding says what is wrong, what that costs and what to do.",
		Flags: append(adminFlags(),
			&cli.BoolFlag{Name: "watch", Usage: "refresh every second", DisableDefaultText: true},
			&cli.BoolFlag{Name: "details", Usage: "list all tenants and models, and add further figures, addresses, capacities, owners, the block map and the KV index", DisableDefaultText: true}),
		Action: func(c *cli.Context) error {
			if !c.Bool("watch") {
				return showStatus(c)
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
		return writeRaw(c.App.Writer, raw)
	}
	return statusview.Write(c.App.Writer, status, statusview.Options{Width: outputWidth(c.App.Writer), Details: c.Bool("details")})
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
