package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

var (
	commandSection = regexp.MustCompile(`(?m)^COMMANDS:\n((?:   .*\n)+)`)
	commandName    = regexp.MustCompile(`(?m)^   ([\w-]+)`)
	// flagLine matches the spellings of a flag, such as "--output FILE, -o FILE", and its help text.
	flagLine = regexp.MustCompile(`(?m)^   (--?\w.*?)(?:  +|\t)(.*)$`)
	// wrapped matches the break in a flag's help text.
	wrapped  = regexp.MustCompile(`\n {4,}`)
	variable = regexp.MustCompile(`\$([A-Z][A-Z0-9_]*)[,\]]`)
)

// commandLine is what a program's --help pages offer.
type commandLine struct {
	commands  names
	flags     names // with their command, and with VALUE if they take one
	variables names // with their command and flag
}

// read adds the help page of a command, and those of its subcommands.
func (c commandLine) read(ctx context.Context, program string, command []string) error {
	page, err := programCommand(ctx, program, slices.Concat(command, []string{"--help"})...).Output()
	if err != nil {
		return fmt.Errorf("run %s %v --help: %w", program, command, err)
	}
	for _, subcommand := range c.parse(command, string(page)) {
		if err := c.read(ctx, program, slices.Concat(command, []string{subcommand})); err != nil {
			return err
		}
	}
	return nil
}

// parse adds one help page, and returns the subcommands that it lists, other than help.
func (c commandLine) parse(command []string, page string) (subcommands []string) {
	prefix := strings.Join(slices.Concat([]string{"kvca"}, command), " ")
	c.commands[prefix] = true
	for _, line := range flagLine.FindAllStringSubmatch(wrapped.ReplaceAllString(page, " "), -1) {
		for spelling := range strings.SplitSeq(line[1], ", ") {
			name, _, takesValue := strings.Cut(spelling, " ")
			if takesValue {
				name += " VALUE"
			}
			c.flags[prefix+" "+name] = true
			for _, v := range variable.FindAllStringSubmatch(line[2], -1) {
				c.variables[v[1]+" for "+prefix+" "+name] = true
			}
		}
	}
	for _, name := range commandName.FindAllStringSubmatch(commandSection.FindString(page), -1) {
		if name[1] != "help" {
			subcommands = append(subcommands, name[1])
		}
	}
	return subcommands
}

// programCommand returns a command that the caller's KVCA_* and OTEL_* variables do not configure.
func programCommand(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "KVCA_") || strings.HasPrefix(v, "OTEL_")
	})
	return cmd
}
