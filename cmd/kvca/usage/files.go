package usage

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
)

// File is a log, which may be gzipped.
type File struct {
	Name string
	Open func() (io.ReadCloser, error)
}

// chunkBytes bounds a chunk, and so a line. A line of the access log has at most 10 KiB.
const chunkBytes = 256 << 10

// chunk is some whole lines of a file.
type chunk struct {
	text []byte
	at   position // of its first line
}

// position is a line of a file. The line counts from 1.
type position struct{ file, line int }

// reader hands chunks to the workers, which give their buffers back.
type reader struct {
	full     chan chunk
	free     chan []byte
	warnings []string
}

func newReader(workers int) *reader {
	r := &reader{full: make(chan chunk, workers), free: make(chan []byte, 2*workers+1)}
	for range cap(r.free) {
		r.free <- nil // allocated at its first use
	}
	return r
}

func (r *reader) readAll(ctx context.Context, files []File) error {
	defer close(r.full)
	for i, f := range files {
		switch err := r.read(ctx, f, i); {
		case errors.Is(err, io.ErrUnexpectedEOF):
			r.warnings = append(r.warnings, fmt.Sprintf("%s is truncated: its complete lines are counted", f.Name))
		case err != nil:
			return fmt.Errorf("read %s: %w", f.Name, err)
		}
	}
	return nil
}

func (r *reader) read(ctx context.Context, f File, number int) error {
	file, err := f.Open()
	if err != nil {
		return err
	}
	defer file.Close()
	text, err := plainText(file)
	if err != nil {
		return err
	}
	at, rest := position{number, 1}, []byte(nil)
	for err == nil && ctx.Err() == nil {
		buffer := slices.Grow((<-r.free)[:0], chunkBytes)[:chunkBytes]
		size := copy(buffer, rest)
		for n := 0; size < len(buffer) && err == nil; size += n {
			n, err = text.Read(buffer[size:])
		}
		end := bytes.LastIndexByte(buffer[:size], '\n') + 1
		// The last line may lack its line break, and a line that fills a chunk is damaged.
		if err == io.EOF || end == 0 {
			end = size
		}
		rest = append(rest[:0], buffer[end:size]...)
		lines := bytes.Count(buffer[:end], []byte("\n"))
		r.full <- chunk{buffer[:end], at}
		at.line += lines
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// compressions are the formats that KVCA can't unpack, with their first bytes and a command that
// can.
var compressions = []struct{ name, magic, command string }{
	{"zstd", "\x28\xb5\x2f\xfd", "zstdcat"},
	{"xz", "\xfd7zXZ\x00", "xzcat"},
	{"bzip2", "BZh", "bzcat"},
	{"lz4", "\x04\x22\x4d\x18", "lz4cat"},
	{"zip", "PK\x03\x04", "unzip -p"},
	{"7-Zip", "7z\xbc\xaf\x27\x1c", "7z x -so"},
}

// plainText returns a file's text in UTF-8.
func plainText(file io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(file)
	for _, c := range compressions {
		// An error is returned again at the first read.
		if start, _ := buffered.Peek(len(c.magic)); string(start) == c.magic {
			return nil, fmt.Errorf("it is compressed with %s, and only gzip can be read: want plain lines, as in %s FILE | kvca usage - OTHER-FILES", c.name, c.command)
		}
	}
	text, err := trace.Unpack(buffered)
	if err != nil {
		return nil, err
	}
	return recording.Decode(text), nil
}

// wantPlainLines is the advice for a file in a collector's format.
const wantPlainLines = "want the lines as the node wrote them, one for each request: " +
	"use jq -r .log on Docker's files, journalctl -o cat, logcli -o raw, or jq -rc .FIELD for another collector"

// lineCounts says what the lines of a file are, or the lines of one chunk.
type lineCounts struct {
	requests, ownLog int64
	// damaged lines are skipped. Some of them are foreign: they do not even begin like a line of a
	// node.
	damaged, foreign int64
	firstDamaged     int // the line's number
}

func (c *lineCounts) addDamaged(line int) { c.add(lineCounts{damaged: 1, firstDamaged: line}) }

func (c *lineCounts) add(other lineCounts) {
	if other.damaged > 0 && (c.damaged == 0 || other.firstDamaged < c.firstDamaged) {
		c.firstDamaged = other.firstDamaged
	}
	c.requests += other.requests
	c.ownLog += other.ownLog
	c.damaged += other.damaged
	c.foreign += other.foreign
}

// checkLines rejects a file that is not a node's log, since a bill without its requests would be
// too low. It warns of damaged lines in the other files.
func checkLines(files []File, counts []lineCounts) (warnings []string, err error) {
	var requests, damaged int64
	var first string
	for i, c := range counts {
		// A node that is killed can leave a file with a single torn line.
		if c.requests+c.ownLog == 0 && (c.foreign > 0 || c.damaged > 1) {
			return nil, fmt.Errorf("%s has no line of an access log: %s", files[i].Name, wantPlainLines)
		}
		if damaged == 0 {
			first = fmt.Sprintf("%s:%d", files[i].Name, c.firstDamaged)
		}
		requests += c.requests
		damaged += c.damaged
	}
	if requests == 0 {
		return nil, errors.New("the files have no line of an access log: want what kvca serve --access-log FILE writes")
	}
	if damaged > 0 {
		warnings = append(warnings, fmt.Sprintf("damaged lines were skipped: %d, the first at %s", damaged, first))
	}
	return warnings, nil
}
