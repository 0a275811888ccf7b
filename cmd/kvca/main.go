// Command kvca is the gateway and its tools. This package holds the subcommands, in files named
// after them. Package config reads the settings, and package node runs a gateway.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	"github.com/xrash/smetrics"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
)

// subcommands are what kvca can do, in the order that help lists them.
var subcommands = []func() *cli.Command{
	serveCommand,
	demoCommand,
	initCommand,
	benchCommand,
	agentCommand,
	chainCommand,
	explainCommand,
	statusCommand,
	requestsCommand,
	usageCommand,
	backendCommand,
	recordCommand,
	planCommand,
	simulateCommand,
	simulateEngineCommand,
	configCommand,
	keyCommand,
	func() *cli.Command { return keyListCommand("keys", "keys") },
	completionCommand,
	manCommand,
	versionCommand,
}

func main() {
	reportError := report
	if isDaemon(os.Args) {
		surviveClosedOutput()
		reportError = reportInTime
	}
	err := newApp(os.Stdin, os.Stdout, os.Stderr).RunContext(context.Background(), joinRouterArguments(os.Args))
	os.Exit(reportError(os.Stderr, err))
}

// joinRouterArguments prepares a command line for the subcommands that take a node's flags.
func joinRouterArguments(args []string) []string {
	if len(args) > 1 && (args[1] == "serve" || args[1] == "config") {
		return config.JoinRouterArguments(args)
	}
	return args
}

// newApp makes the program, reading from and writing to the given streams.
func newApp(in io.Reader, out, errs io.Writer) *cli.App {
	app := &cli.App{
		Name:                 "kvca",
		Usage:                "route LLM requests to the server that holds their KV cache",
		Description:          examples("kvca demo", "kvca serve --backend http://10.0.0.11:8000 --backend http://10.0.0.12:8000", "kvca status"),
		Version:              buildInfo().Version,
		HideVersion:          true, // the flag below says as much as the subcommand
		Reader:               in,
		Writer:               out,
		ErrWriter:            errs,
		EnableBashCompletion: true,
		Suggest:              true,
		// main reports errors, so that all of them look the same.
		ExitErrHandler: func(*cli.Context, error) {},
		OnUsageError: func(c *cli.Context, err error, _ bool) error {
			return fmt.Errorf("%w (see %s --help)", err, c.App.HelpName)
		},
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "version", Aliases: []string{"v"}, Usage: "print the version, commit and date", DisableDefaultText: true}},
		Action: withoutCommand,
	}
	for _, command := range subcommands {
		app.Commands = append(app.Commands, withUsageErrors(command()))
	}
	return app
}

// withoutCommand handles a missing or unknown subcommand.
func withoutCommand(c *cli.Context) error {
	switch {
	case c.Args().Present():
		return fmt.Errorf("there is no command %q. %s (see %s --help)", c.Args().First(), cli.SuggestCommand(c.App.Commands, c.Args().First()), c.App.HelpName)
	case c.Bool("version"):
		return printVersion(c)
	}
	return cli.ShowAppHelp(c)
}

// withUsageErrors makes a command report a bad flag in one line instead of printing its help, and
// reject arguments unless its usage names some.
func withUsageErrors(c *cli.Command) *cli.Command {
	c.OnUsageError = usageError
	// The command key has its own error, which omits the argument.
	if c.Action != nil && c.ArgsUsage == "" && c.Name != "key" {
		c.Action = withoutArguments(c.Action)
	}
	var names []string
	for _, sub := range c.Subcommands {
		withUsageErrors(sub)
		names = append(names, sub.Name)
	}
	if c.Action == nil {
		c.Action = withoutSubcommand(names)
	}
	return c
}

// withoutSubcommand is the action of a group of commands, for a missing or unknown one of these
// names.
func withoutSubcommand(names []string) cli.ActionFunc {
	return func(c *cli.Context) error {
		if c.Args().Present() {
			return fmt.Errorf("%s: there is no command %q: want one of %s", c.Command.Name, c.Args().First(), strings.Join(names, ", "))
		}
		return cli.ShowSubcommandHelp(c)
	}
}

// resembles reports whether a flag's name may be meant for another: it is a part of that, or has
// two typos at most.
func resembles(given, other string) bool {
	given, other = strings.TrimLeft(given, "-"), strings.TrimLeft(other, "-")
	return strings.Contains(other, given) || smetrics.WagnerFischer(given, other, 1, 1, 1) <= 2
}

func usageError(c *cli.Context, err error, _ bool) error {
	hint := ""
	if _, name, ok := strings.Cut(err.Error(), "not defined: "); ok {
		if near := cli.SuggestFlag(c.Command.Flags, name, false); near != "" && resembles(name, near) {
			hint = ": want " + near + "?"
		}
	}
	return fmt.Errorf("%w%s (see %s --help)", err, hint, c.Command.HelpName)
}

// report prints an error, one problem per line, and returns the exit code.
func report(w io.Writer, err error) int {
	if err == nil {
		return 0
	}
	var list config.Faults
	if !errors.As(err, &list) {
		fmt.Fprintln(w, "kvca:", printable.Lines(err.Error()))
		return 1
	}
	for _, f := range list {
		fmt.Fprintln(w, "kvca:", printable.Line(f.String()))
	}
	return 1
}

// withoutArguments makes an action reject arguments: a forgotten dash would otherwise leave a
// setting at its default.
func withoutArguments(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if c.Args().Present() {
			return fmt.Errorf("%s: unexpected argument %q: settings begin with --", c.Command.HelpName, c.Args().First())
		}
		return action(c)
	}
}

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

// exampleIndent sets a command line off from the text of a command's description.
const exampleIndent = "   "

// examples returns the start of a command's description: a heading and these command lines.
func examples(lines ...string) string {
	heading := "Examples:"
	if len(lines) == 1 {
		heading = "Example:"
	}
	return heading + "\n" + exampleIndent + strings.Join(lines, "\n"+exampleIndent)
}

// echoWithin is how soon a further signal counts as a copy of the first. timeout(1) sends one to
// its child and one to the child's process group.
const echoWithin = 100 * time.Millisecond

// untilSignal returns a context that ends on SIGTERM, SIGINT or one of further. A second signal
// exits the process.
func untilSignal(ctx context.Context, log *slog.Logger, further ...os.Signal) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, append(further, syscall.SIGTERM, os.Interrupt)...)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		stopAtOnce := awaitSignals(signals, func(first os.Signal) {
			log.Info("signal received: draining; a second signal stops the process at once", "signal", first.String())
			cancel()
		})
		if stopAtOnce {
			os.Exit(1)
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(signals)
		<-ended
		cancel()
	}
}

// awaitSignals calls drain for the first signal. It returns true at the second, or false if the
// channel is closed before.
func awaitSignals(signals <-chan os.Signal, drain func(first os.Signal)) bool {
	first, ok := <-signals
	if !ok {
		return false
	}
	drain(first)
	began := time.Now()
	for range signals {
		if time.Since(began) > echoWithin {
			return true
		}
	}
	return false
}
