package main

import (
	"fmt"

	"github.com/urfave/cli/v2"
)

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show what is wrong, each backend's figures, and the cluster",
		Description: examples(
			"kvca status",
			"kvca status --admin gw-1:8081 --watch",
		) + "\n\n" +
			"Asks one node's admin API. Its findings come first: each says what is wrong, what that costs and what to do.\n" +
			"LAST MINUTE has each backend's answers to all nodes: the share of prompt tokens that were cached, and the mean\n" +
			"times to the first token (TTFT), per output token (TPOT) and of a whole answer.",
		Flags: append(adminFlags(),
			&cli.BoolFlag{Name: "watch", Usage: "refresh every second", DisableDefaultText: true}),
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
	return writeStatus(c.App.Writer, status)
}
