package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/statusview"
	"kvca/internal/timing"
	"kvca/proxy/status/clusterstatus"
)

const statusHelp = `Asks one node's admin API for the last minute of the whole cluster. Each engine's health, cache and limits are as that
node sees them. Each finding says what is wrong, what that costs and what to do. Among the causes of failed requests,
client_left means that the client disconnected, and a cause such as engine_400 means that the engine returned the error.
A wider terminal shows more columns. If you pipe the output, set the width with COLUMNS.

Tenants and models: FAILED counts 5xx errors and broken streams, and 429 counts rejections by a rate limit or the queue.
TOKENS are prompt and output tokens together. CACHED is the share of prompt tokens that came from a cache. TTFT is a
stream's time to first token, including the time in KVCA's queue. TPOT is the mean time per output token, without flex
requests. SHARE is a tenant's share of the engine resources in use. DUE is the share that its priority class, weight and
reserved capacity entitle it to, or less if it sends fewer requests. Requests that wait for session admission count in
neither SHARE nor DUE.

Backends: LIMITED BY is the resource that the engine runs out of first, and (full) means that requests of the lowest
priority are being queued. ACTIVE counts the running requests of all nodes. BACKLOG is the engine's own queue, and KV is
its KV cache usage. ERRORS counts failed attempts other than 429, even if a retry succeeded. TTFT and TPOT are means,
without the time in KVCA's queue. A dash means that no stream has finished, or that the engine does not report the value.

With --details: RUNNING is the engine's own count of running requests. RESPONSES counts complete responses, and END TO END
is their mean latency. RESERVED and IN USE are a tenant's reserved capacity and its usage. MEMORY is the KV memory that is
in use or allocated. IN USE and MEMORY can exceed 100 % while prompts wait inside an engine. PREFILL is the seconds of
prefill work that an engine has left, and SLOTS is the number of requests that it can run at once. GENERATION counts a
backend's restarts and flushes, and NOVEL counts the prompt blocks that it still has to compute.

Nodes, with --details: RTT is the round-trip time to a node, and LAG is how long the last update of the block map took to
reach it. DIVERGED counts the block map entries that were fetched from that node at the last comparison. OWNED is the
number of backends whose load a node counts. LOAD is the number of its requests on the backends that this node owns. A
rejected reservation does not fail its request: the node chooses a backend again.

A fleet of over 20 backends is summed up by model, to fit the screen. There CACHED covers the last ten minutes,
and ALLOWS is the hit rate that an unlimited cache would have had. Embeddings, reranking and requests for prompt logprobs
don't count toward any hit rate.`

func statusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "show the health of the cluster, and the traffic of its tenants, models and backends",
		Description: examples(
			"kvca status",
			"kvca status --admin gw-1:8081 --watch",
			"kvca status --fail-on fault",
		) + "\n\n" +
			statusHelp,
		Flags: append(adminFlags(),
			&cli.BoolFlag{Name: "watch", Usage: "refresh every second", DisableDefaultText: true},
			&cli.StringFlag{Name: "fail-on", Usage: "exit with 1 if the summary has this `LEVEL` or a worse one: fault or warning"},
			&cli.BoolFlag{Name: "all", Usage: "list all backends, tenants and models, however many there are", DisableDefaultText: true},
			&cli.BoolFlag{Name: "details", Usage: "like --all, and also show more figures, addresses, capacities, owners, the block map and the KV index", DisableDefaultText: true}),
		Action: func(c *cli.Context) error {
			switch level := c.String("fail-on"); {
			case c.IsSet("fail-on") && failingLevels[level] == nil:
				return fmt.Errorf("status: --fail-on %q: want fault or warning", level)
			case !c.Bool("watch"):
				return showStatus(c)
			case level != "":
				return errors.New("status: --fail-on judges one status, and --watch shows many: keep one")
			}
			return watchStatus(c)
		},
	}
}

// failingLevels has the levels of a summary that each value of --fail-on fails on.
var failingLevels = map[string][]string{"fault": {"fault"}, "warning": {"fault", "warning"}}

func showStatus(c *cli.Context) error {
	status, raw, err := fetchStatus(c.Context, newAdminClient(c))
	if err != nil {
		return fmt.Errorf("status: %w", err)
	}
	if c.Bool("json") {
		err = writeRaw(c.App.Writer, raw)
	} else {
		err = statusview.Write(c.App.Writer, status, statusview.Options{
			Width: outputWidth(c.App.Writer), Height: outputHeight(c.App.Writer), All: c.Bool("all"), Details: c.Bool("details"),
		})
	}
	if summary := cmp.Or(status.Summary, clusterstatus.Summarize(status)); err == nil && slices.Contains(failingLevels[c.String("fail-on")], summary.Level) {
		return fmt.Errorf("status: %s", summary.Text)
	}
	return err
}

func fetchStatus(ctx context.Context, admin adminClient) (*clusterstatus.Status, []byte, error) {
	raw, err := admin.call(ctx, http.MethodGet, "/cluster/status", nil)
	if err != nil {
		return nil, nil, err
	}
	s := new(clusterstatus.Status)
	if err := readAnswer(raw, s); err != nil {
		return nil, nil, err
	}
	return s, raw, nil
}

// outputWidth returns the terminal's width. For a pipe it is the value of the variable COLUMNS, or
// 0.
func outputWidth(w io.Writer) int {
	file, _ := w.(*os.File)
	if width, _, ok := terminalSize(file); ok {
		return width
	}
	width, _ := strconv.Atoi(os.Getenv("COLUMNS"))
	return width
}

// outputHeight returns the terminal's height, or 0 for a pipe.
func outputHeight(w io.Writer) int {
	file, _ := w.(*os.File)
	_, height, _ := terminalSize(file)
	return height
}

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
