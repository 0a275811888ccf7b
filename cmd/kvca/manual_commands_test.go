package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/config"
)

func TestManualListsCommands(t *testing.T) {
	commands := leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands)
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		c := commands[name]
		fmt.Fprintf(&b, "\n## %s\n\n`%s`: %s.\n", name, strings.TrimSpace(name+" "+c.ArgsUsage), tableCell(c.Usage))
		if slices.ContainsFunc(c.Flags, config.IsOption) {
			b.WriteString("It takes the [flags of a node](flags.md).\n")
		}
		head := "\n| flag | what it does |\n|---|---|\n"
		for _, f := range slices.DeleteFunc(c.VisibleFlags(), config.IsOption) {
			form, usage, _ := strings.Cut(f.String(), "\t")
			form, _, _ = strings.Cut(form, " [ ") // the form again, for a flag that repeats
			fmt.Fprintf(&b, "%s| `%s` | %s |\n", head, strings.ReplaceAll(form, "|", `\|`), tableCell(strings.Join(strings.Fields(usage), " ")))
			head = ""
		}
	}
	checkGenerated(t, "docs/commands.md", b.String())
}
