package recording

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"kvca/bench/sim/trace"
)

// text reads the lines of a file that may be gzipped, and in UTF-8 or UTF-16 with a byte order
// mark.
type text struct {
	in *bufio.Reader
	// lineEnd is a carriage return for a file without line feeds, as spreadsheets on a Mac save it.
	lineEnd byte
	// size is the file's size, or 0 if it is unknown or only a part will be read.
	size           int64
	file, unpacked countingReader
	number         int // of the latest line, from 1
	// unfinished says that the latest line ends the file without a line break.
	unfinished bool
	long       []byte // holds a line that exceeds the buffer
	// again has the lines that were pushed back, which are returned before further lines of in.
	// read counts the lines that were read from in.
	again []savedLine
	read  int
	err   error // the error that ended the reading
}

// Bounds of a file that is read.
const (
	maxLineBytes = 64 << 20
	// A file with a compression ratio above maxPacking is limited to maxPackedText bytes and
	// maxPackedLines lines. Recordings and logs have ratios below 30.
	maxPacking     = 100
	maxPackedText  = 16 << 30
	maxPackedLines = 16 << 20
	// sampleBytes is the amount of text from which the whole file's size is extrapolated.
	sampleBytes = 16 << 20
)

// errCutOff says that a gzipped file ends early.
var errCutOff = errors.New("the file is truncated")

// countingReader counts the bytes that were read.
type countingReader struct {
	io.Reader
	bytes int64
}

func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.bytes += int64(n)
	return n, err
}

// savedLine is a copy of a line, with its number and state.
type savedLine struct {
	text       []byte
	number     int
	unfinished bool
}

// save copies the latest line.
func (t *text) save(line []byte) savedLine {
	return savedLine{bytes.Clone(line), t.number, t.unfinished}
}

// rewind makes a line the latest one again, and pushes back the lines that were read after it.
func (t *text) rewind(latest savedLine, behind []savedLine) {
	t.number, t.unfinished = latest.number, latest.unfinished
	if len(behind) > 0 {
		t.again = append(behind, t.again...)
	}
}

func newText(in io.Reader, size int64) (*text, error) {
	t := &text{size: size, lineEnd: '\n', file: countingReader{Reader: in}}
	unpacked, err := trace.Unpack(&t.file)
	if err != nil {
		return nil, err
	}
	t.unpacked.Reader = unpacked
	t.in = bufio.NewReaderSize(Decode(&t.unpacked), 64<<10)
	if start := t.start(); bytes.IndexByte(start, '\n') < 0 && bytes.Count(start, []byte("\r")) > 1 {
		t.lineEnd = '\r'
	}
	return t, nil
}

// Decode returns a file's text in UTF-8, without a byte order mark. PowerShell's > writes UTF-16.
func Decode(file io.Reader) io.Reader {
	return transform.NewReader(file, unicode.BOMOverride(transform.Nop))
}

// next returns the next line that is not blank, without its line break. It is valid until the next
// call. The error is io.EOF at the end, and any error is returned again by later calls.
func (t *text) next() (line []byte, err error) {
	if len(t.again) > 0 {
		saved := t.again[0]
		t.again = t.again[1:]
		t.number, t.unfinished = saved.number, saved.unfinished
		return saved.text, nil
	}
	if t.err == nil {
		line, t.err = t.nextUnread()
	}
	t.number = t.read
	return line, t.err
}

func (t *text) nextUnread() ([]byte, error) {
	for !t.unfinished {
		t.read++
		line, err := t.readLine()
		t.unfinished = err == io.EOF
		line = bytes.TrimPrefix(line, []byte("\ufeff")) // concatenated files have several byte order marks
		switch {
		case err == io.ErrUnexpectedEOF:
			return nil, errCutOff
		case err != nil && err != io.EOF:
			return nil, err
		case len(bytes.TrimSpace(line)) > 0:
			return bytes.TrimRight(line, "\r\n"), nil
		}
		if err := t.checkPacking(0); err != nil {
			return nil, err
		}
	}
	return nil, io.EOF
}

func (t *text) readLine() ([]byte, error) {
	line, err := t.in.ReadSlice(t.lineEnd)
	if err != bufio.ErrBufferFull {
		return line, err
	}
	t.long = append(t.long[:0], line...)
	for err == bufio.ErrBufferFull {
		if len(t.long) > maxLineBytes {
			return nil, fmt.Errorf("it has more than %d MiB: want one request a line", maxLineBytes>>20)
		}
		line, err = t.in.ReadSlice(t.lineEnd)
		t.long = append(t.long, line...)
	}
	return t.long, err
}

// rest returns the file from the latest line on. Earlier lines are blank, so that all keep their
// numbers.
func (t *text) rest(latest []byte) io.Reader {
	start := append(bytes.Repeat([]byte("\n"), t.number-1), latest...)
	return io.MultiReader(bytes.NewReader(append(start, '\n')), t.in)
}

// start returns the file's first 64 KiB, if no line was read yet.
func (t *text) start() []byte {
	start, _ := t.in.Peek(t.in.Size()) // the decoder repeats an error at the next read
	return start
}

// checkPacking rejects a decompression bomb as soon as its start reveals it: a file that is
// compressed more tightly than any real traffic, and would take long to read. requestBytes is the
// memory that its requests so far would take.
func (t *text) checkPacking(requestBytes int64) error {
	if t.unpacked.bytes < sampleBytes || t.unpacked.bytes <= maxPacking*t.file.bytes {
		return nil
	}
	toWhole := max(float64(t.size)/float64(t.file.bytes), 1)
	textBytes := toWhole * float64(t.unpacked.bytes)
	if textBytes <= maxPackedText && toWhole*float64(requestBytes) <= maxWholeBytes && toWhole*float64(t.read) <= maxPackedLines {
		return nil
	}
	return fmt.Errorf("the file is too large for its size: it unpacks to %d times as much, about %.1f GiB, which no real traffic does: "+
		"want at most %d times; if you trust it, unpack it first", t.unpacked.bytes/t.file.bytes, textBytes/(1<<30), maxPacking)
}
