// Package usage sums the tokens of access logs, for kvca usage.
//
// One goroutine reads the files in chunks of whole lines, and a worker for each core decodes them.
// Files may overlap in any way, so no line is added to a sum at once. Each billed line goes into a
// spool, as a fingerprint of its request and its counts. At the end, the spool releases one line
// for each fingerprint. It keeps large logs in a temporary file, so memory depends mostly on the
// number of rows.
//
// A line may have a prefix, such as the one from kubectl logs, and fields that a log collector has
// added. Gaps are found by the numbers that each node gives its requests. Lines without a node's
// name and number are billed, but can reveal only a day without any line.
package usage

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

// Options say which requests count, what makes a row, and what it costs.
type Options struct {
	// By are the columns that distinguish rows, out of Columns.
	By []string
	// Since and Until bound when a request came. Until is excluded, and the zero time is no bound.
	Since, Until time.Time
	// Now is the present. Days from then on are not a gap in the logs.
	Now time.Time
	// Zone is the time zone of days and months.
	Zone   *time.Location
	Prices Prices
}

func (o *Options) includes(t time.Time) bool { return o.overlaps(t, t) }

func (o *Options) overlaps(from, to time.Time) bool {
	return !to.Before(o.Since) && (o.Until.IsZero() || from.Before(o.Until))
}

// Columns are the values of Options.By. All but day and month are fields of the access log.
var Columns = []string{"tenant", "model", "key", "user", "end", "day", "month"}

// Tokens are the sums of one row.
type Tokens struct {
	Requests int64
	// Cached is a part of Prompt.
	Prompt int64
	Cached int64
	Output int64
	// These parts of the counts above are the gateway's estimates.
	EstimatedPrompt int64
	EstimatedCached int64
	EstimatedOutput int64
}

func (t *Tokens) add(other *Tokens) {
	t.Requests += other.Requests
	t.Prompt += other.Prompt
	t.Cached += other.Cached
	t.Output += other.Output
	t.EstimatedPrompt += other.EstimatedPrompt
	t.EstimatedCached += other.EstimatedCached
	t.EstimatedOutput += other.EstimatedOutput
}

func (t *Tokens) addCharge(c charge) {
	ifEstimated := func(count uint32, which estimates) int64 {
		if c.estimated&which == 0 {
			return 0
		}
		return int64(count)
	}
	t.add(&Tokens{
		Requests: 1, Prompt: int64(c.prompt), Cached: int64(c.cached), Output: int64(c.output),
		EstimatedPrompt: ifEstimated(c.prompt, promptEstimated), EstimatedCached: ifEstimated(c.cached, cachedEstimated), EstimatedOutput: ifEstimated(c.output, outputEstimated),
	})
}

// Row is the usage of the requests that have the same Names, one for each of Options.By.
type Row struct {
	Names []string
	Tokens
	// Cost is 0 without prices.
	Cost float64
	// Note is the latest note on the row's key. It is "" unless the rows are by key.
	Note string
}

// isByKey reports whether rows with these columns belong to one key each, and so show its note.
func isByKey(columns []string) bool { return slices.Contains(columns, "key") }

// Report is the usage in some logs.
type Report struct {
	By       []string
	HasCosts bool
	// Rows are sorted by their names.
	Rows []Row
	// Read has a sentence for each node, with its requests and days.
	Read []string
	// Warnings say what was skipped, and what seems to be missing.
	Warnings []string
}

// limits bound the memory of Sum.
type limits struct {
	// rows bounds the tallies, and lines the billed lines with their copies. More of either is an
	// error.
	rows  int
	lines int64
	// nodeDays bounds the nodes plus the days of each. More is an error.
	nodeDays int
	// spans bounds the ranges of sequence numbers. With more, a warning replaces the list of gaps.
	spans int
}

var defaultLimits = limits{rows: 1 << 20, lines: 1e9, nodeDays: 100_000, spans: 10_000}

// maxWorkers bounds the chunks in memory. One reader can't feed more.
const maxWorkers = 8

// Sum reads the files, and counts each request once. It skips damaged lines and the rest of a file
// that is truncated, and says so in the report.
func Sum(files []File, o Options) (*Report, error) { return sumWithin(defaultLimits, files, o) }

func sumWithin(bounds limits, files []File, o Options) (*Report, error) {
	l := &ledger{
		Options: o, limits: bounds, files: files, lines: make([]lineCounts, len(files)),
		table:    table{indexes: make(map[string]uint32), maxRows: bounds.rows},
		coverage: coverage{Options: o, limits: bounds, byName: make(map[string]*node)},
	}
	defer l.spool.close()
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	count := min(runtime.GOMAXPROCS(0), maxWorkers)
	r := newReader(count)
	var workers sync.WaitGroup
	for range count {
		workers.Go(func() {
			w := worker{decoder: decoder{Options: o}, ledger: l}
			for c := range r.full {
				if err := w.addChunk(c); err != nil {
					fail(err)
				}
				r.free <- c.text
			}
		})
	}
	err := r.readAll(ctx, files)
	workers.Wait()
	if err := cmp.Or(err, context.Cause(ctx)); err != nil {
		return nil, err
	}
	return l.report(r.warnings)
}

// worker decodes a whole chunk before it takes the ledger's lock.
type worker struct {
	decoder
	ledger   *ledger
	requests []request
}

func (w *worker) addChunk(c chunk) error {
	w.requests = w.requests[:0]
	w.keys = w.keys[:0]
	var counts lineCounts
	number := c.at.line
	for text := range bytes.Lines(c.text) {
		switch kind := w.line.read(text); kind {
		case accessLine, gluedLine:
			r, ok := w.decode()
			if ok {
				w.requests = append(w.requests, r)
				counts.requests++
			}
			if !ok || kind == gluedLine {
				counts.addDamaged(number)
			}
		case ownLogLine:
			counts.ownLog++
		case tornLine:
			counts.addDamaged(number)
		case foreignLine:
			counts.addDamaged(number)
			counts.foreign++
		case wrappedLine:
			return fmt.Errorf("%s:%d: a log collector has wrapped this line: %s", w.ledger.files[c.at.file].Name, number, wantPlainLines)
		}
		number++
	}
	return w.ledger.add(c.at.file, counts, w.requests)
}

// ledger collects what the workers have decoded. Its lock guards the fields below it.
type ledger struct {
	Options
	limits limits
	files  []File

	mu       sync.Mutex
	lines    []lineCounts // for each file
	table    table
	coverage coverage
	spool    spool
}

func (l *ledger) add(file int, counts lineCounts, requests []request) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[file].add(counts)
	for i := range requests {
		if err := l.addRequest(&requests[i]); err != nil {
			return err
		}
	}
	return nil
}

func (l *ledger) addRequest(r *request) error {
	n, err := l.coverage.add(r)
	if err != nil || r.row == nil {
		return err
	}
	row, err := l.table.indexOf(r.row)
	if err != nil {
		return err
	}
	if isByKey(l.By) {
		l.table.tallies[row].keepLatestNote(r.note, r.millis)
	}
	if l.spool.entries == l.limits.lines {
		return fmt.Errorf("the period has more than %d lines: want a shorter one, by --since and --until", l.limits.lines)
	}
	return l.spool.add(r.fingerprint, entry{row, n.index, r.charge})
}

// report must run after the workers have ended.
func (l *ledger) report(warnings []string) (*Report, error) {
	damage, err := checkLines(l.files, l.lines)
	if err != nil {
		return nil, err
	}
	copies := l.spool.entries
	err = l.spool.eachDistinct(func(e entry) {
		l.table.tallies[e.row].addCharge(e.charge)
		l.coverage.list[e.node].requests++
		copies--
	})
	if err != nil {
		return nil, err
	}
	if copies > 0 {
		warnings = append(warnings, fmt.Sprintf("the files overlap, and each request is counted once: copies of lines were skipped: %d", copies))
	}
	rows, pricedAs := l.table.rows(l.Prices)
	unusedPrices, err := l.Prices.check(pricedAs)
	if err != nil {
		return nil, err
	}
	read, gaps := l.coverage.describe()
	return &Report{By: l.By, HasCosts: len(l.Prices) > 0, Rows: rows, Read: read, Warnings: slices.Concat(warnings, damage, gaps, unusedPrices)}, nil
}

func requestCount(n int64) string {
	if n == 1 {
		return "1 request"
	}
	return fmt.Sprintf("%d requests", n)
}

// maxListed bounds a list in a message.
const maxListed = 20

func shortList(items []string) string {
	if len(items) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(items[:maxListed], ", "), len(items)-maxListed)
	}
	return strings.Join(items, ", ")
}
