package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"kvca/cmd/kvca/internal/statusview"
	"kvca/proxy/timing"

	"github.com/urfave/cli/v2"
)

// watchInterval is the refresh interval of `status --watch`.
const watchInterval = time.Second

// watchStatus shows the status until interrupted: redrawn on a terminal, otherwise block after
// block.
func watchStatus(c *cli.Context) error {
	ctx, stop := signal.NotifyContext(c.Context, os.Interrupt, syscall.SIGTERM)
	defer stop()
	c.Context = ctx
	out, ok := c.App.Writer.(*os.File)
	if _, _, sized := terminalSize(out); !ok || !sized || c.Bool("json") {
		return repeat(ctx, func() error { return showBlock(c) })
	}
	in, _ := c.App.Reader.(*os.File)
	defer readKeys(in, stop)()
	return onScreen(out, func() error {
		return repeat(ctx, func() error { return drawStatus(c, out) })
	})
}

// repeat shows again and again until ctx ends, or showing fails.
func repeat(ctx context.Context, show func() error) error {
	for range timing.Ticks(ctx, watchInterval) {
		if err := show(); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// showBlock shows the status and the time.
func showBlock(c *cli.Context) error {
	if err := showStatus(c); err != nil || c.Bool("json") {
		return err
	}
	_, err := fmt.Fprintf(c.App.Writer, "\n%s\n\n", time.Now().Format(time.DateTime))
	return err
}

// drawStatus draws one screen. It shows errors instead of failing, since the node may be
// restarting.
func drawStatus(c *cli.Context, out *os.File) error {
	screen := statusview.Screen{At: time.Now(), Options: statusview.Options{Details: c.Bool("details")}}
	screen.Width, screen.Height, _ = terminalSize(out)
	screen.Status, _, screen.Fault = fetchStatus(c.Context, newAdminClient(c))
	return draw(out, screen.Lines())
}

// Terminal control sequences; see ECMA-48 and xterm's ctlseqs.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l" // another screen, without cursor
	leaveScreen = "\x1b[?25h\x1b[?1049l"
	home        = "\x1b[H"
	restOfLine  = "\x1b[K"
	restBelow   = "\x1b[J"
)

// onScreen runs f on the alternate screen and restores the terminal afterwards.
func onScreen(out io.Writer, f func() error) error {
	if _, err := io.WriteString(out, enterScreen); err != nil {
		return err
	}
	defer io.WriteString(out, leaveScreen)
	return f()
}

// draw overwrites the previous screen without clearing it, to avoid flicker.
func draw(out io.Writer, lines []string) error {
	_, err := io.WriteString(out, home+strings.Join(lines, restOfLine+"\r\n")+restOfLine+restBelow)
	return err
}
