package main

import (
	"strings"

	"github.com/urfave/cli/v2"
)

// groupedHelp is the help of a command that has the options as its flags, by groups, behind
// the flags that it has besides.
func groupedHelp(besides ...cli.Flag) string {
	head, _, _ := strings.Cut(cli.CommandHelpTemplate, "{{if .VisibleFlagCategories}}")
	var b strings.Builder
	b.WriteString(head + "\n\nOPTIONS:\n")
	for _, f := range besides {
		b.WriteString("   " + f.String() + "\n")
	}
	for _, group := range optionGroups() {
		b.WriteString("\n" + strings.ToUpper(group.title) + ":\n")
		for _, o := range group.options {
			b.WriteString("   " + (&optionFlag{o: o}).String() + "\n")
		}
	}
	return b.String()
}
