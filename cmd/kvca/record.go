package main

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/bench/sim"
	"kvca/bench/sim/recording"
	"kvca/internal/document"
	"kvca/internal/printable"
	"kvca/internal/timing"
	"kvca/proxy/backend"
	"kvca/proxy/status/observe/tap"
	"kvca/router/fleet"
)

func recordCommand() *cli.Command {
	connection := slices.DeleteFunc(adminFlags(), func(f cli.Flag) bool { return f.Names()[0] == "json" })
	return &cli.Command{
		Name:  "record",
		Usage: "record the cluster's traffic, without its text, for kvca plan and kvca simulate",
		Description: examples(
			"kvca record --for 1h -o traffic.jsonl.gz",
			"kvca plan traffic.jsonl.gz",
		) + "\n\n" +
			"Writes a trace in Mooncake's format: times, models, token counts, and renumbered ids of blocks and sessions.\n" +
			"It has the requests of all nodes, including rejected and abandoned ones. It needs write access to the admin\n" +
			"API. Ctrl-C stops it and leaves a complete file. A killed recording lacks its last two minutes.",
		Flags: append(connection,
			&cli.StringFlag{Name: "for", Usage: "`DURATION` of the recording, such as 10m or 1d", Value: "1h"},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Usage: "new `FILE`, gzipped if it ends in .gz; - for standard output", Value: "traffic.jsonl.gz"},
		),
		Action: record,
	}
}

const (
	recordPollInterval = 500 * time.Millisecond
	// recordPollTimeout bounds the reading of all that nodes have kept.
	recordPollTimeout = 10 * time.Second
	// recordOutage is how long the admin API may fail before the recording ends.
	recordOutage = 2 * time.Minute
	// recordFleetInterval is how often the backends are listed again.
	recordFleetInterval = 5 * time.Second
	// silentPolls is how many polls in a row a node may miss without a warning.
	silentPolls = 4
)

func record(c *cli.Context) error {
	path := c.String("output")
	limit, err := document.Duration(c.String("for"))
	if err != nil {
		return fmt.Errorf("record: --for: %w", err)
	}
	if limit <= 0 {
		return fmt.Errorf("record: --for %v: want more than 0s", limit)
	}
	ctx, stop := untilSignal(c.Context, slog.New(slog.DiscardHandler), hangup()...)
	defer stop()
	out, closeOutput, err := createTrace(path, c.App.Writer)
	if err != nil {
		return fmt.Errorf("record: %w", err)
	}
	r := &recorder{admin: newAdminClient(c), notes: c.App.ErrWriter, began: time.Now(), missed: make(map[string]int)}
	r.trace = recording.NewWriter(out, r.fleetOf)
	r.trace.OnResize = func(model string, from, to int) {
		r.note("the fleet of %s has changed from %d to %s", printable.Line(model), from, count(to, "engine"))
	}
	err = r.run(ctx, limit)
	switch writeErr := cmp.Or(r.trace.Flush(), closeOutput()); {
	case r.trace.Recorded == 0 && path != "-":
		err = cmp.Or(err, errors.New("no request came in that time, so there is no file: record while there is traffic"), os.Remove(path))
	case writeErr != nil:
		err = fmt.Errorf("%s is incomplete: %w", path, writeErr)
	default:
		r.note("recorded %s to %s, of which %d got no response; lost %d", count(r.trace.Recorded, "request"), path, r.trace.Unanswered, r.trace.Lost)
	}
	if err != nil {
		return fmt.Errorf("record: %w", err)
	}
	return nil
}

// createTrace never overwrites a file, since a recording can't be made again.
func createTrace(path string, stdout io.Writer) (out io.Writer, closeOutput func() error, err error) {
	if path == "-" {
		return stdout, func() error { return nil }, nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil, nil, fmt.Errorf("%s exists: remove it, or name another file with -o", path)
	}
	if err != nil || !strings.HasSuffix(path, ".gz") {
		return f, f.Close, err
	}
	packed := gzip.NewWriter(f)
	return flushingPacker{packed}, func() error { return cmp.Or(packed.Close(), f.Close()) }, nil
}

// flushingPacker puts each write into the file at once, so that a killed recording still opens.
type flushingPacker struct{ packed *gzip.Writer }

func (p flushingPacker) Write(text []byte) (int, error) {
	n, err := p.packed.Write(text)
	return n, cmp.Or(err, p.packed.Flush())
}

// recorder polls the admin API for all nodes' requests.
type recorder struct {
	admin    adminClient
	notes    io.Writer
	began    time.Time
	answered time.Time // zero before the first response
	trace    *recording.Writer
	backends []backend.Status
	listed   time.Time      // when they were last asked for
	missed   map[string]int // polls in a row, by node
}

// run polls until limit or ctx's end, and then once more.
func (r *recorder) run(ctx context.Context, limit time.Duration) error {
	if err := r.readBackends(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for last := false; ; last = !timing.Sleep(ctx, recordPollInterval) {
		first := r.answered.IsZero()
		if err := r.poll(last); err != nil || last {
			return err
		}
		if first {
			r.note("recording %s for %v; Ctrl-C ends it", count(len(r.trace.Cursors), "node"), limit)
		}
		if isTerminal(r.notes) {
			fmt.Fprintf(r.notes, "\r\x1b[K%v: %s, %d lost", time.Since(r.began).Round(time.Second), count(r.trace.Recorded, "request"), r.trace.Lost)
		}
	}
}

// poll fetches everything that the nodes have. It tolerates a failing admin API, but not at the
// start or the end.
func (r *recorder) poll(last bool) error {
	for more, began := true, time.Now(); more && time.Since(began) < recordPollTimeout; {
		var batches map[string]*tap.Batch
		cursors, _ := json.Marshal(r.trace.Cursors) // plain data: can't fail
		err := r.ask(context.Background(), http.MethodPost, "/record", bytes.NewReader(cursors), &batches)
		if err != nil && (last || time.Since(r.answered) > recordOutage) {
			return err
		}
		if err == nil {
			r.answered = time.Now()
		}
		r.countMiss("the admin API", err != nil)
		for node, batch := range batches {
			r.countMiss("node "+printable.Line(node), batch == nil)
		}
		if more, err = r.trace.Add(batches, time.Since(r.began)); err != nil {
			return err
		}
	}
	return nil
}

func (r *recorder) countMiss(who string, missed bool) {
	if !missed {
		delete(r.missed, who)
		return
	}
	r.missed[who]++
	if r.missed[who] == silentPolls {
		r.note("warning: %s does not respond, so requests may be missing: is it down?", who)
	}
}

func (r *recorder) ask(ctx context.Context, method, path string, body io.Reader, into any) error {
	text, err := r.admin.call(ctx, method, path, body)
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	return json.Unmarshal(text, into)
}

// note prints a line in place of the progress.
func (r *recorder) note(format string, args ...any) {
	if isTerminal(r.notes) {
		format = "\r\x1b[K" + format
	}
	fmt.Fprintf(r.notes, format+"\n", args...)
}

func (r *recorder) readBackends(ctx context.Context) error {
	r.listed = time.Now()
	var list struct{ Backends []backend.Status }
	err := r.ask(ctx, http.MethodGet, "/backends", nil, &list)
	if err == nil {
		r.backends = list.Backends
	}
	return err
}

// fleetOf describes the healthy backends of a model: by their mean sizes, and by the first layout
// that one of them reports.
func (r *recorder) fleetOf(model string) (f recording.Fleet) {
	if time.Since(r.listed) >= recordFleetInterval {
		_ = r.readBackends(context.Background()) // else the last list will do
	}
	var poolTokens, alike int // of the engines with the first kind of attention
	tierSize := 0.0
	for _, b := range r.backends {
		c := &b.Capacity
		if b.Health != "healthy" || !slices.Contains(b.Models, model) {
			continue
		}
		f.Engines++
		layout := recording.LayoutOf(c, b.CacheTokens)
		f.Layout = cmp.Or(f.Layout, layout)
		switch {
		case layout == recording.Layout{}:
		case layout.Attention == f.Attention:
			poolTokens += layout.PoolTokens
			alike++
		default:
			f.MixedLayouts = true
		}
		f.CPUTier = f.CPUTier || c.SavesSlots || c.Kind.Value == fleet.CacheTiers
		tierSize += b.CPUTierSize
		if c.Kind.Value == fleet.CacheSlots {
			f.Slots += c.Slots.Value
		} else {
			f.GPUTokens += cmp.Or(c.GPUTokens, c.Tokens.Value)
		}
	}
	f.Engines = max(f.Engines, 1)
	f.PoolTokens = poolTokens / max(alike, 1)
	if f.CPUTier {
		f.CPUTierSize = min(math.Round(100*tierSize/float64(f.Engines))/100, sim.MaxCPUTier)
	}
	f.GPUTokens, f.Slots = f.GPUTokens/f.Engines, min(f.Slots/f.Engines, sim.MaxSlots)
	return f
}
