package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
	"kvca/proxy/backend/discovery"
)

func configCommand() *cli.Command {
	return &cli.Command{
		Name:        "config",
		Usage:       "check settings, and show the effective ones",
		Description: examples("kvca config check /etc/kvca/kvca.yaml", "kvca config running --changed"),
		Subcommands: []*cli.Command{checkCommand(), showCommand(), runningCommand()},
	}
}

func checkCommand() *cli.Command {
	flags, given := config.HiddenFlags()
	return &cli.Command{
		Name:      "check",
		Usage:     "list all errors in a configuration file and the files it names",
		ArgsUsage: "[FILE]",
		Description: examples(
			"kvca config check /etc/kvca/kvca.yaml",
			"kvca config check --strict /etc/kvca/kvca.yaml --keys-file keys.new.yaml",
		) + "\n\n" +
			"Run it as the user of the gateway: keys files, certificates and secrets are read as the node would.\n" +
			"Flags of `kvca serve` are accepted too, such as --keys-file FILE for a new keys file. Variables count only with --env.\n" +
			"The exit code is 0 if `kvca serve` would start, even with warnings.",
		Flags: append([]cli.Flag{
			&cli.BoolFlag{Name: "env", Usage: "also read KVCA_* variables, as kvca serve does", DisableDefaultText: true},
			&cli.BoolFlag{Name: "strict", Usage: "treat warnings as errors, such as invalid entries in a keys file", DisableDefaultText: true},
		}, flags...),
		Action: func(c *cli.Context) error { return checkConfig(c, given) },
	}
}

func checkConfig(c *cli.Context, given map[string][]string) error {
	args, err := arguments(c)
	if err != nil {
		return err
	}
	if len(args) > 1 || len(args) == 0 && len(given) == 0 && !c.Bool("env") {
		return errors.New("config check: want one argument, the file")
	}
	file := strings.Join(args, "")
	src := config.Sources{File: file, Flags: given}
	if c.Bool("env") {
		src.Env, src.File = os.LookupEnv, cmp.Or(file, os.Getenv("KVCA_CONFIG"))
	}
	s, err := config.Check(src)
	if c.Bool("env") {
		err = cmp.Or(err, s.CheckUnknownVariables(os.Environ()))
	}
	for _, w := range s.Warnings {
		fmt.Fprintln(c.App.ErrWriter, "warning:", w)
	}
	for _, spec := range s.Discover {
		// This is not a warning, so that --strict can check a pod's settings elsewhere.
		if err := discovery.CheckKubernetes(spec); err != nil {
			fmt.Fprintf(c.App.ErrWriter, "note: %s:// finds no backends from here: %v\n", strings.Split(spec, ":")[0], err)
			break
		}
	}
	switch {
	case err != nil:
		return err
	case len(s.Warnings) > 0 && c.Bool("strict"):
		return fmt.Errorf("config check: %s", count(len(s.Warnings), "warning"))
	case file == "":
		file = "settings"
	}
	verdict := "no faults"
	if len(s.Warnings) > 0 {
		verdict = "a node would start, with " + count(len(s.Warnings), "warning")
	}
	_, err = fmt.Fprintf(c.App.Writer, "%s: %s\n", file, verdict)
	return err
}

func showCommand() *cli.Command {
	flags, given := config.HiddenFlags()
	return &cli.Command{
		Name:  "show",
		Usage: "print the settings that `kvca serve` would use, and where each was set",
		Description: examples("kvca config show --config /etc/kvca/kvca.yaml --changed") + "\n\n" +
			"Give it the flags, the variables and the --config of the node. What it prints can be used as a configuration file;\n" +
			"a comment gives each value's flag, variable or line. Secrets are shown only as file names.",
		Flags: append([]cli.Flag{
			configFlag(),
			&cli.BoolFlag{Name: "changed", Usage: "omit default values", DisableDefaultText: true},
		}, flags...),
		Action: func(c *cli.Context) error {
			s, err := config.Load(config.Sources{Flags: given, Env: os.LookupEnv, File: configFile(c)})
			if err != nil {
				return err
			}
			if err := s.CheckUnknownVariables(os.Environ()); err != nil {
				return err
			}
			for _, w := range s.Warnings {
				fmt.Fprintln(c.App.ErrWriter, "warning:", w)
			}
			return s.Show(c.App.Writer, c.Bool("changed"))
		},
	}
}

func runningCommand() *cli.Command {
	return &cli.Command{
		Name:  "running",
		Usage: "print the settings, backends and tenants that a running node is using",
		Description: examples(
			"kvca config running --changed",
			"kvca config running --admin gw-2:8081 --token-file admin.token",
		) + "\n\n" +
			"Asks the node's admin API, so a change that the node has missed or rejected is not shown. Keys appear only\n" +
			"with a fingerprint, note and expiry. The read-only admin token is not enough.",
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
				return fmt.Errorf("config running: read the node's response: %w", err)
			}
			return writeInForce(c.App.Writer, &inForce)
		},
	}
}

// writeInForce prints YAML with one line for each setting, backend and tenant, so that diff can
// compare two nodes.
func writeInForce(w io.Writer, f *node.InForce) error {
	var b strings.Builder
	fmt.Fprintf(&b, "# active on %s\n", f.Node)
	for _, flag := range f.Refused {
		fmt.Fprintf(&b, "# The file of %s has changes that the node has rejected. kvca status says why.\n", flag)
	}
	for _, id := range f.Added {
		fmt.Fprintf(&b, "# The backend %s was added by an admin command. List it in the file, or it is lost when the last node stops.\n", id)
	}
	for _, id := range f.Removed {
		fmt.Fprintf(&b, "# The backend %s was removed by an admin command. Remove it from the file, or it returns after the last node has stopped.\n", id)
	}
	if len(f.Learned) > 0 {
		fmt.Fprintf(&b, "# Backends learned from peers: %s\n", strings.Join(f.Learned, ", "))
	}
	b.WriteString(f.Settings)
	writeDocument(&b, "backends", f.Backends)
	writeDocument(&b, "tenants", f.Tenants)
	for line := range strings.Lines(b.String()) {
		if _, err := fmt.Fprintln(w, printable.Line(strings.TrimSuffix(line, "\n"))); err != nil {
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
