package main

import (
	"bytes"
	"context"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/test/simtest"
)

func TestMain(m *testing.M) {
	if os.Args[0] == "bin/kvca" { // run through a symlink, by the commands of the manual
		main()
	}
	simtest.RunAndCheckLeaks(m)
}

// kvca runs the program with its arguments and its standard input.
func kvca(t *testing.T, in string, args ...string) (out, errs string, code int) {
	t.Helper()
	var o, e bytes.Buffer
	err := newApp(strings.NewReader(in), &o, &e).RunContext(bounded(t), joinRouterArguments(append([]string{"kvca"}, args...)))
	code = report(&e, err)
	return o.String(), e.String(), code
}

// bounded returns a context that ends with the test, and fails the test after a minute. That way a
// command that runs until a signal can't hang where the signal is ignored.
func bounded(t *testing.T) context.Context {
	t.Helper()
	ctx, end := context.WithCancel(t.Context())
	late := time.AfterFunc(3*waitLimit, func() {
		t.Errorf("still running after %v", 3*waitLimit)
		end()
	})
	t.Cleanup(func() {
		late.Stop()
		end()
	})
	return ctx
}

func TestVersionSaysWhatItWasBuiltFrom(t *testing.T) {
	for _, way := range []string{"version", "--version"} {
		out, _, code := kvca(t, "", way)
		if code != 0 || !strings.HasPrefix(out, "kvca ") || !strings.Contains(out, "commit ") || !strings.Contains(out, "go1.") {
			t.Errorf("%s: code %d, output %q", way, code, out)
		}
	}
}

func TestUnknownFlagOrCommandGivesOneLineWithASuggestion(t *testing.T) {
	for want, args := range map[string][]string{"--listen": {"serve", "--lisen", ":1"}, "kvca --help": {"--verson"}, "status": {"statu"}} {
		out, errs, code := kvca(t, "", args...)
		if code != 1 || out != "" || strings.Count(errs, "\n") != 1 || !strings.Contains(errs, want) {
			t.Errorf("%v: code %d, output %q, errors %q", args, code, out, errs)
		}
	}
}

func TestNoCommandPrintsHelp(t *testing.T) {
	if out, errs, code := kvca(t, ""); code != 0 || errs != "" || !strings.Contains(out, "COMMANDS") {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
}

func TestUnexpectedArgumentsAreRejected(t *testing.T) {
	for _, command := range []string{"serve", "chain", "status", "version"} {
		if _, errs, code := kvca(t, "", command, "listen=:1"); code != 1 || !strings.Contains(errs, `"listen=:1"`) {
			t.Errorf("%s: code %d, errors %q", command, code, errs)
		}
	}
}

func TestCompletionScripts(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if out, errs, code := kvca(t, "", "completion", shell); code != 0 || !strings.Contains(out, "kvca") {
			t.Errorf("%s: code %d, errors %q, output %q", shell, code, errs, out)
		}
	}
	if _, errs, code := kvca(t, "", "completion", "csh"); code != 1 || !strings.Contains(errs, "bash, zsh or fish") {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestCompletionOffersFlags(t *testing.T) {
	args := os.Args
	defer func() { os.Args = args }()
	os.Args = []string{"kvca", "serve", "--dra", "--generate-bash-completion"}
	out, _, _ := kvca(t, "", os.Args[1:]...)
	if out != "--drain-delay\n--drain-timeout\n" {
		t.Errorf("got %q", out)
	}
}

// leafCommands returns the commands that are more than a group of subcommands, by their full names.
func leafCommands(before string, commands []*cli.Command) map[string]*cli.Command {
	all := map[string]*cli.Command{}
	for _, c := range commands {
		if !isOnlyGroup(c) {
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
		if !isOnlyGroup(c) {
			continue
		}
		if out, _, _ := kvca(t, "", c.Name); !strings.Contains(out, "Examples:") {
			t.Errorf("%s has no example: %s", c.Name, out)
		}
	}
}

func TestOnlyALaterSecondSignalStopsTheProcess(t *testing.T) {
	for gap, want := range map[time.Duration]bool{time.Millisecond: false, 200 * time.Millisecond: true} {
		simtest.Test(t, func(t *testing.T) {
			signals, drains := make(chan os.Signal), 0
			go func() {
				defer close(signals)
				signals <- os.Interrupt
				time.Sleep(gap)
				signals <- os.Interrupt
			}()
			if got := awaitSignals(signals, func(os.Signal) { drains++ }); got != want || drains != 1 {
				t.Errorf("after %v: stops %v, with %d drains; want %v, with 1", gap, got, drains, want)
			}
		})
	}
}
