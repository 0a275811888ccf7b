package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// leafCommands returns the commands that have no subcommands, by their whole names.
func leafCommands(before string, commands []*cli.Command) map[string]*cli.Command {
	all := map[string]*cli.Command{}
	for _, c := range commands {
		if len(c.Subcommands) == 0 {
			all[before+" "+c.Name] = c
		}
		for name, sub := range leafCommands(before+" "+c.Name, c.Subcommands) {
			all[name] = sub
		}
	}
	return all
}

func TestEachCommandHasAnExampleWithItsOwnFlags(t *testing.T) {
	for name, c := range leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands) {
		found := false
		for line := range strings.Lines(c.Description) {
			arguments, ok := strings.CutPrefix(line, exampleIndent+name)
			if !ok {
				continue
			}
			found = true
			arguments, _, _ = strings.Cut(arguments, " -- ")
			for word := range strings.FieldsSeq(arguments) {
				flag, isFlag := strings.CutPrefix(word, "--")
				if isFlag && !slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), flag) }) {
					t.Errorf("an example of %s has the unknown flag %s", name, word)
				}
			}
		}
		if !found && (len(c.Flags) > 0 || c.ArgsUsage != "") {
			t.Errorf("%s has no example", name)
		}
	}
}

func TestHelpOfServeBeginsWithExamplesAndFitsTheScreen(t *testing.T) {
	out, _, _ := kvca(t, "", "serve", "--help")
	lines := strings.Split(out, "\n")
	firstScreen := strings.Join(lines[:30], "\n")
	for _, want := range []string{"kvca serve --backend", "kvca serve --simulate", "--backend [ID=]URL", "--join HOST:PORT", "--config FILE"} {
		if !strings.Contains(firstScreen, want) {
			t.Errorf("%q is not in the first 30 lines", want)
		}
	}
	for _, line := range lines {
		if len(line) > 120 {
			t.Errorf("a line has %d columns: %s", len(line), line)
		}
	}
}

func TestEachGroupOfCommandsHasAnExample(t *testing.T) {
	for _, c := range newApp(nil, io.Discard, io.Discard).Commands {
		if len(c.Subcommands) == 0 {
			continue
		}
		if out, _, _ := kvca(t, "", c.Name); !strings.Contains(out, "Examples:") {
			t.Errorf("%s has no example: %s", c.Name, out)
		}
	}
}
