package trace

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Open reads a trace file in Mooncake's or the agent sessions' format, gzipped or not.
func Open(path string, o Options) (*Trace, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open trace: %w", err)
	}
	defer f.Close()
	t, err := Read(path, f, o)
	if err != nil {
		return nil, fmt.Errorf("read trace %w", err)
	}
	t.Name = strings.TrimSuffix(strings.TrimSuffix(filepath.Base(path), ".gz"), ".jsonl")
	return t, nil
}

// format reads one form of file, line by line.
type format interface {
	// line parses the next line. done reports that no more are needed.
	line(b []byte) (done bool, err error)
	// end returns the trace that was read.
	end() (*Trace, error)
}

// Read reads a trace from r. name is used in errors and as the trace's name.
func Read(name string, r io.Reader, o Options) (*Trace, error) {
	if err := o.Validate(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	o = o.withDefaults()
	l, err := newLines(name, r)
	if err != nil {
		return nil, err
	}
	f, err := readAll(l, o)
	if err != nil {
		return nil, err
	}
	t, err := f.end()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	t.Name = name
	t.speedUp(o.Speed)
	return t, nil
}

func readAll(l *lines, o Options) (format, error) {
	b, err := l.next()
	if err == io.EOF {
		return nil, fmt.Errorf("%s: want %s, it is empty", l.name, wantForms)
	}
	if err != nil {
		return nil, err
	}
	f, err := formatOf(b, o)
	if err != nil {
		return nil, l.fault(err)
	}
	for {
		done, err := f.line(b)
		if err != nil {
			return nil, l.fault(err)
		}
		if done {
			return f, nil
		}
		if b, err = l.next(); err == io.EOF {
			return f, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

const wantForms = `a JSON object with "hash_ids" (Mooncake) or "s" (agent sessions)`

// formatOf detects the format from a file's first line.
func formatOf(b []byte, o Options) (format, error) {
	var keys struct {
		Mooncake json.RawMessage `json:"hash_ids"`
		Agents   json.RawMessage `json:"s"`
	}
	err := json.Unmarshal(b, &keys)
	switch {
	case err != nil:
		return nil, fmt.Errorf("want %s: %w", wantForms, err)
	case keys.Mooncake != nil:
		return newMooncake(o), nil
	case keys.Agents != nil:
		return newAgents(o), nil
	}
	return nil, fmt.Errorf("want %s, came %s", wantForms, excerpt(b))
}

// excerpt is the beginning of a line, for an error.
func excerpt(b []byte) string {
	const most = 80
	if len(b) <= most {
		return fmt.Sprintf("%q", b)
	}
	return fmt.Sprintf("%q and %d bytes more", b[:most], len(b)-most)
}

// Options is how Open reads a file. The zero value reads all of it as it was recorded.
type Options struct {
	// Seed spreads out the requests that have the same timestamp.
	Seed uint64

	// Speed divides the clients' pauses and the gaps between sessions. It does not affect the
	// fleet's latency. It ranges from 0.01 to 1e6, and 0 means 1.
	Speed float64

	// MaxThink caps a client's think time, before Speed is applied. Agent sessions include
	// overnight pauses of up to 26 hours. As recorded, 64 lanes send one request every three
	// seconds, which loads no fleet. With a cap of 5 min, they send 1.5 a second. 0 keeps the
	// recorded times.
	MaxThink time.Duration

	// Limit is the maximum number of requests. Only whole sessions are kept, from the first on. 0
	// means all. A limit below the first session's requests is an error.
	Limit int

	// Lanes is how many agent sessions run concurrently. More lanes put more pressure on the
	// caches. 0 means 64. A Mooncake trace has timestamps and ignores it.
	Lanes int

	// MaxTokens omits requests whose prompt and response together are longer, since an engine with
	// a smaller cache would only reject them. 0 means 131,072.
	MaxTokens int
}

const (
	defaultLanes     = 64
	defaultMaxTokens = 128 << 10
)

// Validate returns all errors in the options, joined into one.
func (o Options) Validate() error {
	var faults []error
	if o.Speed != 0 && !(o.Speed >= 0.01 && o.Speed <= 1e6) {
		faults = append(faults, fmt.Errorf("speed %v: want 0.01 to 1e6, or 0 for 1", o.Speed))
	}
	if o.MaxThink < 0 {
		faults = append(faults, fmt.Errorf("max think %v: want more than 0, or 0 for as recorded", o.MaxThink))
	}
	for _, f := range []struct {
		name  string
		value int
	}{{"limit", o.Limit}, {"lanes", o.Lanes}, {"max tokens", o.MaxTokens}} {
		if f.value < 0 {
			faults = append(faults, fmt.Errorf("%s %d: want 0 or more", f.name, f.value))
		}
	}
	return errors.Join(faults...)
}

func (o Options) withDefaults() Options {
	o.Speed = cmp.Or(o.Speed, 1)
	if o.MaxThink == 0 || o.MaxThink > maxTime {
		o.MaxThink = maxTime
	}
	o.Lanes = cmp.Or(o.Lanes, defaultLanes)
	o.MaxTokens = cmp.Or(o.MaxTokens, defaultMaxTokens)
	return o
}

// Bounds of what is read. The published files have lines of 2 kB and 50,000 requests.
const (
	maxLine  = 1 << 20
	maxLines = 4 << 20
	// maxUnits is 1 GiB of names.
	maxUnits = 1 << 27
	// maxLength is the limit for a prompt or a response, in tokens.
	maxLength = 1 << 24
)

var (
	errTooLarge = fmt.Errorf("want at most %d units of %d tokens in all, more came", maxUnits, UnitTokens)
	errNothing  = errors.New("no request is left within the limits")
)

// lines reads a file line by line and tracks the line number.
type lines struct {
	name string
	scan *bufio.Scanner
	n    int // of the line read last, from 1
}

func newLines(name string, r io.Reader) (*lines, error) {
	r, err := Unpack(r)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	scan := bufio.NewScanner(r)
	scan.Buffer(nil, maxLine)
	return &lines{name: name, scan: scan}, nil
}

// Unpack returns the bytes of a file that may be gzipped. It detects gzip from the first bytes,
// since a pipe has no name.
func Unpack(file io.Reader) (io.Reader, error) {
	buffered := bufio.NewReaderSize(file, 64<<10)
	if magic, _ := buffered.Peek(2); string(magic) != "\x1f\x8b" {
		return buffered, nil
	}
	unpacker, err := gzip.NewReader(buffered)
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	return unpacker, nil
}

// next returns the next line that is not blank, or io.EOF at the end. It is valid until the next
// call.
func (l *lines) next() ([]byte, error) {
	for {
		line, err := l.read()
		if err != nil || len(bytes.TrimSpace(line)) > 0 {
			return line, err
		}
	}
}

func (l *lines) read() ([]byte, error) {
	more := l.scan.Scan()
	l.n++
	switch err := l.scan.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return nil, l.fault(fmt.Errorf("want at most %d bytes, more came", maxLine))
	case err != nil:
		return nil, l.fault(err)
	case !more:
		return nil, io.EOF
	case l.n > maxLines:
		return nil, l.fault(fmt.Errorf("want at most %d lines, more came", maxLines))
	}
	return l.scan.Bytes(), nil
}

// fault adds the file name and the line number to err.
func (l *lines) fault(err error) error { return fmt.Errorf("%s: line %d: %w", l.name, l.n, err) }

var errMissing = errors.New("it is missing")

// checkInt checks a number that a line must have.
func checkInt(key string, value *int, least, most int) error {
	if value == nil {
		return fmt.Errorf("%s: want %d to %d: %w", key, least, most, errMissing)
	}
	if *value < least || *value > most {
		return fmt.Errorf("%s: want %d to %d, came %d", key, least, most, *value)
	}
	return nil
}

// checkTime checks a time in the given unit that a line must have.
func checkTime(key string, value *float64, unit time.Duration) error {
	most := float64(maxTime / unit)
	if value == nil {
		return fmt.Errorf("%s: want 0 to %.0f: %w", key, most, errMissing)
	}
	if !(*value >= 0 && *value <= most) {
		return fmt.Errorf("%s: want 0 to %.0f, came %v", key, most, *value)
	}
	return nil
}

// checkOptionalTime is like checkTime, but accepts a missing value.
func checkOptionalTime(key string, value *float64, unit time.Duration) error {
	if value == nil {
		return nil
	}
	return checkTime(key, value, unit)
}
