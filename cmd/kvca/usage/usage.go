// Package usage sums the tokens of access logs, for kvca usage.
//
// One goroutine reads the files in chunks of whole lines. A worker for each core sums chunks into a table of its own, and the tables are
// merged at the end. So memory depends on the number of rows, and not on that of lines.
package usage

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"kvca/bench/sim/recording"
)

// Options say which requests count, and what makes a row.
type Options struct {
	// By are the columns that tell rows apart, out of Columns.
	By []string
	// Since and Until bound when a request came. Until is excluded, and the zero time is no bound.
	Since, Until time.Time
	// Zone is the time zone of days and months.
	Zone *time.Location
}

// Columns are the values of Options.By. All but day and month are members of the access log.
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

// Row is the usage of the requests that have the same Names, one for each of Options.By.
type Row struct {
	Names []string
	Tokens
	// Note is the latest note on the row's key. It is "" unless the rows are by key.
	Note string
}

// isByKey reports whether rows with these columns belong to one key each, and so show its note.
func isByKey(columns []string) bool { return slices.Contains(columns, "key") }

// Report is the usage in some logs.
type Report struct {
	By []string
	// Rows are sorted by their names.
	Rows []Row
	// Lines counts those of an access log, also outside of the period.
	Lines int64
	// Warnings say what was skipped.
	Warnings []string
}

// File is a log, which may be gzipped.
type File struct {
	Name string
	Open func() (io.ReadCloser, error)
}

const (
	// chunkBytes bounds a chunk, and so a line. A line of the access log has at most 10 KiB.
	chunkBytes = 1 << 20
	// maxWorkers bounds the chunks in memory. One reader can't feed more.
	maxWorkers = 8
	// maxRows bounds the table of each worker.
	maxRows = 1 << 20
)

// chunk is some whole lines of a file.
type chunk struct {
	text   []byte
	buffer []byte   // of which text is a part
	at     position // of its first line
}

// position is a line of a file. The line counts from 1.
type position struct{ file, line int }

// Sum reads the files. It skips damaged lines and the rest of a file that is cut off, and says so in the report.
func Sum(files []File, o Options) (*Report, error) {
	tables := make([]*table, min(runtime.GOMAXPROCS(0), maxWorkers))
	r := reader{full: make(chan chunk, len(tables)), free: make(chan []byte, 2*len(tables)+1), logs: make(map[string]*readLog)}
	for range cap(r.free) {
		r.free <- make([]byte, chunkBytes)
	}
	var workers sync.WaitGroup
	for i := range tables {
		tables[i] = newTable(o)
		workers.Go(func() {
			for c := range r.full {
				tables[i].addChunk(c)
				r.free <- c.buffer
			}
		})
	}
	err := r.readAll(files)
	workers.Wait()
	if err != nil {
		return nil, err
	}
	return merge(tables, files, r.warnings)
}

// reader hands chunks to the workers, which give their buffers back.
type reader struct {
	full chan chunk
	free chan []byte
	// logs has one entry for each file at most, by its first line.
	logs     map[string]*readLog
	warnings []string
}

// readLog is the longest copy of a log that has been read.
type readLog struct {
	name  string
	bytes int64
}

func (r *reader) readAll(files []File) error {
	defer close(r.full)
	for i, f := range files {
		switch err := r.read(f, i); {
		case errors.Is(err, io.ErrUnexpectedEOF):
			r.warnings = append(r.warnings, fmt.Sprintf("%s is cut off: the lines before the cut are counted", f.Name))
		case err != nil:
			return fmt.Errorf("read %s: %w", f.Name, err)
		}
	}
	return nil
}

// logOf returns what has been read of the log that begins with some text. A log that is collected twice, before and after its
// rotation, has two names and one first line. That line has a request's time and ID, so no other log begins alike.
func (r *reader) logOf(name string, beginning []byte) *readLog {
	first, _, _ := bytes.Cut(beginning, []byte("\n"))
	if !bytes.Contains(first, []byte("request_id")) {
		return new(readLog)
	}
	if log := r.logs[string(first)]; log != nil {
		r.warnings = append(r.warnings, fmt.Sprintf("%s and %s are copies of one log: their common lines are counted once", log.name, name))
		return log
	}
	r.logs[string(first)] = &readLog{name: name}
	return r.logs[string(first)]
}

func (r *reader) read(f File, number int) error {
	file, err := f.Open()
	if err != nil {
		return err
	}
	defer file.Close()
	text, err := recording.Unpack(file)
	if err != nil {
		return err
	}
	text = recording.Decode(text)
	at, rest := position{number, 1}, []byte(nil)
	var log *readLog
	for offset := int64(0); err == nil; {
		buffer := <-r.free
		size := copy(buffer, rest)
		for n := 0; size < len(buffer) && err == nil; size += n {
			n, err = text.Read(buffer[size:])
		}
		end := bytes.LastIndexByte(buffer[:size], '\n') + 1
		if err == io.EOF || end == 0 { // the last line may lack its break, and one that fills a chunk is damaged
			end = size
		}
		rest = append(rest[:0], buffer[end:size]...)
		if log == nil {
			log = r.logOf(f.Name, buffer[:end])
		}
		known := int(min(max(log.bytes-offset, 0), int64(end)))
		offset += int64(end)
		log.bytes = max(log.bytes, offset)
		at.line += bytes.Count(buffer[:known], []byte("\n"))
		lines := bytes.Count(buffer[known:end], []byte("\n"))
		r.full <- chunk{buffer[known:end], buffer, at}
		at.line += lines
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// namedTally is a row while the tables are merged.
type namedTally struct {
	names []string
	tally
}

func merge(tables []*table, files []File, warnings []string) (*Report, error) {
	report, rows := &Report{By: tables[0].By, Warnings: warnings}, make(map[string]*namedTally)
	var damaged damage
	for _, t := range tables {
		if len(t.rows) > maxRows {
			return nil, fmt.Errorf("the logs have more than %d rows: want fewer columns, or a shorter period", maxRows)
		}
		report.Lines += t.lines
		damaged.add(t.damaged)
		for key, part := range t.rows {
			names := splitKey(key)
			plain := fmt.Sprintf("%q", names) // the formats spell a name differently
			if rows[plain] == nil {
				rows[plain] = &namedTally{names: names}
			}
			rows[plain].add(&part.Tokens)
			rows[plain].keepLatestNote(part.note, part.notedAt)
		}
	}
	for row := range maps.Values(rows) {
		report.Rows = append(report.Rows, Row{Names: row.names, Tokens: row.Tokens, Note: unquote(string(row.note))})
	}
	slices.SortFunc(report.Rows, func(a, b Row) int { return slices.CompareFunc(a.Names, b.Names, strings.Compare) })
	if damaged.lines > 0 {
		report.Warnings = append(report.Warnings,
			fmt.Sprintf("damaged lines were skipped: %d, the first at %s:%d", damaged.lines, files[damaged.first.file].Name, damaged.first.line))
	}
	return report, nil
}

// damage counts the lines that can't be read.
type damage struct {
	lines int64
	first position
}

func (d *damage) add(other damage) {
	isEarlier := cmp.Or(other.first.file-d.first.file, other.first.line-d.first.line) < 0
	if other.lines > 0 && (d.lines == 0 || isEarlier) {
		d.first = other.first
	}
	d.lines += other.lines
}
