package recording

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"kvca/bench/trace"
	"kvca/proxy/observe/tap"
)

const wantFormats = "want a file of kvca record, a Mooncake trace, JSON lines of request bodies with times, " +
	"or CSV with columns for the time and the token counts"

// Options say how to read a file. The zero value reads all of the busiest model.
type Options struct {
	// Model chooses among the models of a file that has several.
	Model string
	// TimeUnit is that of times that are numbers, and BlockTokens what one hash id stands for. With 0 they
	// are taken from the content.
	TimeUnit    time.Duration
	BlockTokens int
	// Seed and Limit hold for all formats, the others only for agent sessions.
	trace.Options
}

// entry is a line while its file is read.
type entry struct {
	Line
	number int          // in the file
	millis float64      // the arrival, from any start
	prompt *tap.Request // of a request body
}

// bytes estimates the entry's memory.
func (e *entry) bytes() int64 {
	n := 256 + len(e.Model) + 16*cap(e.Units) + 8*cap(e.HashIDs)
	if e.prompt != nil {
		n += 1024 + 8*len(e.prompt.Chain)
	}
	return int64(n)
}

// format reads one kind of file.
type format interface {
	// parse fills e from a line, and reports whether that is a request to keep.
	parse(line []byte, e *entry) (keep bool, err error)
	// finish completes a model's entries, which ascend by time, and describes them in r.
	finish(entries []*entry, r *Recording) error
}

// Open reads a trace in any format, gzipped or not, and returns the requests of one model. A file that is
// cut off is read up to the cut. Errors name their line.
func Open(path string, o Options) (*Recording, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open trace: %w", err)
	}
	defer f.Close()
	var size int64
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && o.Limit == 0 {
		size = info.Size()
	}
	r, err := read(f, size, o)
	if err != nil {
		return nil, fmt.Errorf("read trace %s: %w", path, err)
	}
	return r, nil
}

// read is Open for a reader of that size, 0 if it is unknown.
func read(in io.Reader, size int64, o Options) (*Recording, error) {
	t, err := newText(in, size)
	if err != nil {
		return nil, err
	}
	first, err := t.next()
	if err == io.EOF {
		return nil, errors.New("it is empty: " + wantFormats)
	}
	f := &file{options: o, text: t, models: make(map[string][]*entry)}
	if err == nil {
		f.format, err = formatOf(first, o)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("line %d: %w", t.number, err)
	case f.format == nil:
		return readAgentSessions(t.rest(first), o)
	}
	if err := f.readFrom(first); err != nil {
		return nil, fmt.Errorf("line %d: %w", t.number, err)
	}
	return f.choose()
}

// formatOf recognizes a file by its first line. The format is nil for agent sessions.
func formatOf(first []byte, o Options) (format, error) {
	first = bytes.TrimSpace(first)
	if first[0] != '{' && first[0] != '[' {
		return newTable(o), nil
	}
	var members object
	if err := json.Unmarshal(first, &members); err != nil {
		return nil, fmt.Errorf("want one whole JSON object a line, as jq -c '.[]' makes of a list: %w", err)
	}
	switch {
	case members.has("kvca_version"):
		return newRecorded(), nil
	case members.has("input_length"):
		return newMooncake(o, members.has("chat_id")), nil
	case members.has("s") && members.has("meta", "h"):
		return nil, nil
	}
	return newRequestLog(o), nil
}

func readAgentSessions(in io.Reader, o Options) (*Recording, error) {
	sessions, err := trace.Read("agent sessions", in, o.Options)
	if err != nil {
		return nil, err
	}
	return &Recording{Format: "agent sessions", Sessions: sessions}, nil
}

// file is what has been read so far.
type file struct {
	options  Options
	text     *text
	format   format
	models   map[string][]*entry
	kept     int64 // bytes
	warnings []string
}

// readFrom reads the line, and all that follow it.
func (f *file) readFrom(line []byte) (err error) {
	for full := false; err == nil && !full; {
		full, err = f.add(line)
		if err == nil && !full {
			line, err = f.text.next()
		}
	}
	var syntax *json.SyntaxError
	var short shortRowError
	cut := err == errCutOff || f.text.unfinished && (errors.As(err, &syntax) || errors.As(err, &short))
	if cut && len(f.models) > 0 {
		f.warnings = append(f.warnings, fmt.Sprintf("the file is cut off in line %d: the lines before it are used", f.text.number))
		return nil
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// add takes a line, and reports whether the limit of requests is reached.
func (f *file) add(line []byte) (full bool, err error) {
	e := &entry{number: f.text.number}
	keep, err := f.format.parse(line, e)
	if err != nil {
		return false, err
	}
	if keep {
		f.models[e.Model] = append(f.models[e.Model], e)
		f.kept += e.bytes()
		wanted := f.options.Model == "" || f.options.Model == e.Model
		full = wanted && len(f.models[e.Model]) == f.options.Limit
	}
	return full, f.text.checkSize(f.kept)
}

// choose makes the recording of the wanted model, or else of the busiest.
func (f *file) choose() (*Recording, error) {
	names := slices.Sorted(maps.Keys(f.models))
	if len(names) == 0 {
		return nil, errors.New("it has no request: " + wantFormats)
	}
	r := &Recording{Model: f.options.Model, Warnings: f.warnings}
	listed := names[:min(len(names), 20)]
	if r.Model == "" {
		r.Model = slices.MaxFunc(names, func(a, b string) int { return len(f.models[a]) - len(f.models[b]) })
		r.warn(len(names) > 1, "only the busiest of %d models is used: --model takes one of %.80q", len(names), listed)
	}
	entries := f.models[r.Model]
	switch {
	case entries == nil && len(names) == 1 && names[0] == "":
		return nil, errors.New("it names no models: want no --model")
	case entries == nil:
		return nil, fmt.Errorf("it has no model %q: want one of %.80q", r.Model, listed)
	}
	slices.SortStableFunc(entries, func(a, b *entry) int { return cmp.Or(cmp.Compare(a.millis, b.millis), cmp.Compare(a.ID, b.ID)) })
	for _, e := range entries {
		e.Timestamp = int64(math.Round(e.millis - entries[0].millis))
		r.Lines = append(r.Lines, &e.Line)
	}
	if err := f.format.finish(entries, r); err != nil {
		return nil, err
	}
	slices.SortStableFunc(r.Lines, func(a, b *Line) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	r.dropRetried()
	return r, nil
}
