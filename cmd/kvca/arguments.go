package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// arguments returns a command's positional arguments and applies any flags among them, up to --.
func arguments(c *cli.Context) (list []string, err error) {
	rest := c.Args().Slice()
	for len(rest) > 0 {
		arg := rest[0]
		rest = rest[1:]
		if arg == "--" {
			return append(list, rest...), nil
		}
		if len(arg) < 2 || arg[0] != '-' {
			list = append(list, arg)
			continue
		}
		name, value, has := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		i := slices.IndexFunc(c.Command.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), name) })
		if i < 0 {
			return nil, usageError(c, fmt.Errorf("flag provided but not defined: -%s", name), false)
		}
		takes, ok := c.Command.Flags[i].(cli.DocGenerationFlag)
		switch {
		case has:
		case ok && !takes.TakesValue():
			value = "true"
		case len(rest) == 0:
			return nil, usageError(c, fmt.Errorf("flag needs an argument: -%s", name), false)
		default:
			value, rest = rest[0], rest[1:]
		}
		if err := c.Set(name, value); err != nil {
			return nil, usageError(c, fmt.Errorf("invalid value %q for flag -%s: %w", value, name, err), false)
		}
	}
	return list, nil
}
