package logbuffer

import (
	"bytes"
	"io"
	"os"
)

var newline = []byte{'\n'}

// atomicPipeBytes is the most that Linux writes to a pipe in one piece, without another writer's bytes in between.
const atomicPipeBytes = 4096

// LineWriter writes batches of lines so that no line is torn or joined to another. It is for one goroutine.
//
// A full disk may take only the first half of a line. The LineWriter cuts that half off the file. Where it can't, it ends the half
// before the next line. A pipe gets a batch in small pieces of whole lines, since standard output and standard error may share it.
type LineWriter struct {
	out    io.Writer
	file   *os.File // out, if that is a regular file
	isPipe bool     // or a socket or terminal
	isTorn bool     // the output ends in half a line
}

// NewLineWriter returns a LineWriter for an output that is at the start of a line.
func NewLineWriter(out io.Writer) *LineWriter {
	w := &LineWriter{out: out}
	if file, ok := out.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			w.file = file
		} else {
			w.isPipe = true
		}
	}
	return w
}

// AppendingTo is NewLineWriter for a file that was opened by its name, and that a crash may have left with half a line.
func AppendingTo(file *os.File) *LineWriter {
	w := NewLineWriter(file)
	w.isTorn = w.file != nil && endsInHalfLine(file.Name())
	return w
}

// endsInHalfLine is false for a file that is empty or can't be read.
func endsInHalfLine(name string) bool {
	file, err := os.Open(name)
	if err != nil {
		return false
	}
	defer file.Close()
	if _, err := file.Seek(-1, io.SeekEnd); err != nil {
		return false
	}
	var last [1]byte
	_, err = file.Read(last[:])
	return err == nil && last[0] != '\n'
}

// Write implements io.Writer. With an error, n counts only the bytes of whole lines.
func (w *LineWriter) Write(lines []byte) (n int, err error) {
	if w.isTorn {
		if _, err := w.out.Write(newline); err != nil {
			return 0, err
		}
		w.isTorn = false
	}
	for n < len(lines) && err == nil {
		var written int
		written, err = w.out.Write(w.nextPiece(lines[n:]))
		n += written
	}
	if err == nil {
		return n, nil
	}
	whole := bytes.LastIndexByte(lines[:n], '\n') + 1
	w.isTorn = whole < n && !w.cutOff(int64(n-whole))
	return whole, err
}

// nextPiece returns the start of lines that goes into one write.
func (w *LineWriter) nextPiece(lines []byte) []byte {
	if !w.isPipe || len(lines) <= atomicPipeBytes {
		return lines
	}
	end := bytes.LastIndexByte(lines[:atomicPipeBytes], '\n')
	if end < 0 { // a longer line
		end = bytes.IndexByte(lines, '\n')
	}
	if end < 0 {
		return lines
	}
	return lines[:end+1]
}

// cutOff removes the bytes that were written last. It reports false if the output is no file, or another writer has added to it.
func (w *LineWriter) cutOff(size int64) bool {
	if w.file == nil {
		return false
	}
	end, err := w.file.Seek(0, io.SeekCurrent)
	if err != nil {
		return false
	}
	if info, err := w.file.Stat(); err != nil || info.Size() != end || w.file.Truncate(end-size) != nil {
		return false
	}
	_, err = w.file.Seek(end-size, io.SeekStart) // a shell's > opens a file without O_APPEND
	return err == nil
}
