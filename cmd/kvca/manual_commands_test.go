package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
)

// The page leaves the flags to --help and the man page. TestManualHasEveryCommandAndSetting checks the man page.
func TestManualListsCommands(t *testing.T) {
	commands := leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands)
	var b strings.Builder
	b.WriteString("\n")
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		fmt.Fprintf(&b, "* `%s`: %s.\n", name, tableCell(commands[name].Usage))
	}
	checkGenerated(t, "docs/commands.md", b.String())
}
