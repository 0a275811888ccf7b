package recording

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Bounds of a file that is read.
const (
	maxLineBytes = 1 << 20
	maxLines     = 16 << 20
)

// ErrOtherFormat says that a file does not begin like a recording.
var ErrOtherFormat = errors.New(`want a file of kvca record, whose lines are JSON objects with "kvca_version"`)

// Recording is one model's part of a trace.
type Recording struct {
	Model string
	Fleet Fleet
	// Lines has at least one, and ascends by Timestamp. They lack their HashIDs.
	Lines []*Line
	// Warnings say what the file lacks, or what of it was left out.
	Warnings []string
}

// Open reads a trace, gzipped or not, and returns the requests of a model: for "", of the busiest. A
// file that is cut off is read up to the cut. Errors name their line.
func Open(path, model string) (*Recording, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open trace: %w", err)
	}
	defer f.Close()
	r, err := Read(f, model)
	if err != nil {
		return nil, fmt.Errorf("read trace %s: %w", path, err)
	}
	return r, nil
}

// Read is Open for a reader.
func Read(in io.Reader, model string) (*Recording, error) {
	buffered := bufio.NewReader(in)
	in = buffered
	if magic, _ := buffered.Peek(2); string(magic) == "\x1f\x8b" {
		var err error
		if in, err = gzip.NewReader(buffered); err != nil {
			return nil, fmt.Errorf("unpack: %w", err)
		}
	}
	f := file{models: make(map[string]*Recording)}
	text := transform.NewReader(in, unicode.BOMOverride(transform.Nop)) // PowerShell's > writes UTF-16
	if err := f.readLines(bufio.NewReaderSize(text, maxLineBytes)); err != nil {
		return nil, err
	}
	return f.choose(model)
}

// file is what has been read so far.
type file struct {
	models   map[string]*Recording
	lost     int
	warnings []string
}

func (f *file) readLines(in *bufio.Reader) error {
	for number := 1; number <= maxLines; number++ {
		text, end := in.ReadSlice('\n')
		text = bytes.TrimSpace(text)
		var err error
		switch cut := end == io.ErrUnexpectedEOF || end == io.EOF && len(text) > 0 && !json.Valid(text); {
		case cut && len(f.models) > 0:
			f.warnings = append(f.warnings, fmt.Sprintf("the file is cut off in line %d: the lines before it are used", number))
			return nil
		case end == bufio.ErrBufferFull:
			err = fmt.Errorf("it has more than %d bytes: want one request a line", maxLineBytes)
		case end != nil && end != io.EOF:
			err = end
		case len(text) > 0:
			err = f.add(text)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", number, err)
		}
		if end == io.EOF {
			return nil
		}
	}
	return fmt.Errorf("it has more than %d lines: want a shorter recording", maxLines)
}

func (f *file) add(text []byte) error {
	if len(f.models) == 0 && !bytes.Contains(text, []byte(`"kvca_version"`)) {
		return ErrOtherFormat
	}
	l := new(Line)
	if err := json.Unmarshal(text, l); err != nil && l.Version <= Version {
		return fmt.Errorf("want a request as kvca record writes it: %w", err)
	}
	if err := l.check(); err != nil {
		return err
	}
	r := f.models[l.Model]
	if r == nil {
		if l.Fleet == nil {
			return fmt.Errorf(`the first line of the model %.80q lacks "fleet": keep that line when you shorten a file`, l.Model)
		}
		r = &Recording{Model: l.Model, Fleet: *l.Fleet}
		f.models[l.Model] = r
	}
	l.HashIDs, l.Model = nil, r.Model
	r.Lines, f.lost = append(r.Lines, l), f.lost+l.Lost
	return nil
}

func (f *file) choose(model string) (*Recording, error) {
	names := slices.Sorted(maps.Keys(f.models))
	if len(names) == 0 {
		return nil, fmt.Errorf("it is empty: %w", ErrOtherFormat)
	}
	if model == "" {
		model = slices.MaxFunc(names, func(a, b string) int { return len(f.models[a].Lines) - len(f.models[b].Lines) })
		if len(names) > 1 {
			f.warnings = append(f.warnings, fmt.Sprintf("only the busiest of %d models is used: --model takes one of %q", len(names), names))
		}
	}
	r := f.models[model]
	if r == nil {
		return nil, fmt.Errorf("it has no model %q: want one of %q", model, names)
	}
	if f.lost > 0 {
		f.warnings = append(f.warnings, fmt.Sprintf("the recording lost %d requests, so the real load was higher", f.lost))
	}
	r.Warnings = f.warnings
	slices.SortStableFunc(r.Lines, func(a, b *Line) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	return r, nil
}
