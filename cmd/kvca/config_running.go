package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node"
)

func runningCommand() *cli.Command {
	return &cli.Command{
		Name:  "running",
		Usage: "print the settings, backends and tenants that a running node has in force",
		Description: examples(
			"kvca config running --changed",
			"kvca config running --admin gw-2:8081 --token-file admin.token",
		) + "\n\n" +
			"Asks the node's admin API, so a change that the node has missed or refused does not show. Keys appear only\n" +
			"with a fingerprint, note and expiry. A token that may only read is not enough.",
		Flags: append(adminFlags(), &cli.BoolFlag{Name: "changed", Usage: "omit default values", DisableDefaultText: true}),
		Action: func(c *cli.Context) error {
			raw, err := newAdminClient(c).call(c.Context, http.MethodGet, fmt.Sprint("/config?changed=", c.Bool("changed")), nil)
			if err != nil {
				return fmt.Errorf("config running: %w", err)
			}
			if c.Bool("json") {
				return writeRaw(c.App.Writer, raw)
			}
			var inForce node.InForce
			if err := json.Unmarshal(raw, &inForce); err != nil {
				return fmt.Errorf("config running: read the node's answer: %w", err)
			}
			return writeInForce(c.App.Writer, &inForce)
		},
	}
}

// writeInForce prints YAML with one line for each setting, backend and tenant, so that diff can compare two nodes.
func writeInForce(w io.Writer, f *node.InForce) error {
	var b strings.Builder
	fmt.Fprintf(&b, "# in force on %s\n", f.Node)
	for _, flag := range f.Refused {
		fmt.Fprintf(&b, "# The file of %s has changes that the node has refused. kvca status says why.\n", flag)
	}
	for _, id := range f.Added {
		fmt.Fprintf(&b, "# The backend %s was added by command. List it in the file, or it is lost when the last node stops.\n", id)
	}
	for _, id := range f.Removed {
		fmt.Fprintf(&b, "# The backend %s was removed by command. Take it out of the file, or it is back after the last node has stopped.\n", id)
	}
	b.WriteString(f.Settings)
	writeDocument(&b, "backends", f.Backends)
	writeDocument(&b, "tenants", f.Tenants)
	for line := range strings.Lines(b.String()) {
		if _, err := fmt.Fprintln(w, printable(strings.TrimSuffix(line, "\n"))); err != nil {
			return err
		}
	}
	return nil
}

// writeDocument adds a YAML document with one list, unless that is empty.
func writeDocument[T any](b *strings.Builder, name string, list []T) {
	if len(list) > 0 {
		fmt.Fprintf(b, "---\n%s:\n", name)
	}
	for _, element := range list {
		text, _ := json.Marshal(element) // it came as JSON
		fmt.Fprintf(b, "- %s\n", text)
	}
}
