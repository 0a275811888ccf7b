package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/node/config"

	"github.com/urfave/cli/v2"
)

// sharedFlags are groups of flags that several commands take. The page lists each group once, as the named command has it.
var sharedFlags = []struct {
	title, command string
	names          []string
}{
	{"Connection flags", "kvca status", []string{"config", "admin", "token-file", "ca-file"}},
	{"Trace flags", "kvca plan", []string{"from", "to", "time-unit", "hash-id-tokens"}},
	{"Simulation flags", "kvca plan", []string{"cache-tokens", "prefill-speed", "decode-speed", "batch-speeds", "max-num-seqs", "model", "sessions", "max-think"}},
}

// flagRows returns a table's row for each flag.
func flagRows(flags []cli.Flag) (rows []string) {
	for _, f := range flags {
		form, usage, _ := strings.Cut(f.String(), "\t")
		form, _, _ = strings.Cut(form, " [ ") // the form again, for a flag that repeats
		rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", strings.ReplaceAll(form, "|", `\|`), tableCell(strings.Join(strings.Fields(usage), " "))))
	}
	return rows
}

func flagTable(rows []string) string {
	if len(rows) == 0 {
		return ""
	}
	return "\n| flag | what it does |\n|---|---|\n" + strings.Join(rows, "")
}

func TestManualListsCommands(t *testing.T) {
	commands := leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands)
	var b, appendix strings.Builder
	sharedRows := make([][]string, len(sharedFlags))
	for i, group := range sharedFlags {
		isOther := func(f cli.Flag) bool { return !slices.Contains(group.names, f.Names()[0]) }
		sharedRows[i] = flagRows(slices.DeleteFunc(commands[group.command].VisibleFlags(), isOther))
		fmt.Fprintf(&appendix, "\n## %s\n%s", group.title, flagTable(sharedRows[i]))
	}
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		c := commands[name]
		fmt.Fprintf(&b, "\n## %s\n\n`%s`: %s.\n", name, strings.TrimSpace(name+" "+c.ArgsUsage), tableCell(c.Usage))
		var links []string
		if slices.ContainsFunc(c.Flags, config.IsOption) {
			links = append(links, "[flags of a node](flags.md)")
		}
		rows := flagRows(slices.DeleteFunc(c.VisibleFlags(), config.IsOption))
		for i, group := range sharedFlags {
			own := slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return slices.Contains(sharedRows[i], row) })
			if len(rows)-len(own) == len(group.names) {
				rows = own
				links = append(links, fmt.Sprintf("[%s](#%s)", strings.ToLower(group.title), anchors("# " + group.title)[0]))
			}
		}
		if len(links) > 0 {
			fmt.Fprintf(&b, "It takes the %s.\n", strings.Join(links, " and the "))
		}
		b.WriteString(flagTable(rows))
	}
	checkGenerated(t, "docs/commands.md", b.String()+appendix.String())
}
