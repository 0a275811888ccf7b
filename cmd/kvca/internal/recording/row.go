package recording

import (
	"bytes"
	"encoding/csv"
	"errors"
	"io"
	"strings"
)

// maxRowLines bounds the lines of one row. Beyond it, a quote is taken to have been left open.
const maxRowLines = 10_000

// rowSource gives a CSV reader one line at a time, so that it takes no more lines than its row has.
type rowSource struct {
	text   *text
	unread []byte
	// taken are the lines behind the row's first one, and bytes their size.
	taken []savedLine
	bytes int
}

func (s *rowSource) Read(p []byte) (int, error) {
	if len(s.unread) == 0 {
		if len(s.taken) == maxRowLines || s.bytes > maxLineBytes {
			return 0, io.EOF
		}
		line, err := s.text.next()
		if err != nil {
			return 0, io.EOF // the text repeats its error
		}
		saved := s.text.save(line)
		s.taken = append(s.taken, saved)
		s.bytes += len(line)
		s.unread = append(saved.text, '\n')
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// readCells returns the cells of the row that begins with the text's latest line. A row of several lines must have
// width cells. If it is damaged, its further lines are given back, since an open quote may have swallowed whole rows.
func readCells(t *text, line []byte, separator rune, width int) ([]string, error) {
	if !bytes.ContainsRune(line, '"') {
		return trimCells(strings.Split(string(line), string(separator))), nil
	}
	first := t.save(line)
	source := &rowSource{text: t, unread: append(first.text, '\n')}
	cells, err := newRowReader(source, separator).Read()
	if err == nil && (len(source.taken) == 0 || len(cells) == width) {
		return trimCells(cells), nil
	}
	t.rewind(first, source.taken)
	if errors.Is(err, csv.ErrBareQuote) && len(source.taken) == 0 { // as in 27" monitor
		reader := newRowReader(bytes.NewReader(first.text), separator)
		reader.LazyQuotes = true
		if cells, err = reader.Read(); err == nil {
			return trimCells(cells), nil
		}
	}
	return nil, errors.New("want its quotes in pairs")
}

// splitHeader returns the cells of one line, nil if its quotes are not in pairs.
func splitHeader(line []byte, separator rune) []string {
	cells, err := newRowReader(bytes.NewReader(line), separator).Read()
	if err != nil {
		return nil
	}
	return trimCells(cells)
}

func newRowReader(in io.Reader, separator rune) *csv.Reader {
	reader := csv.NewReader(in)
	reader.Comma = separator
	reader.TrimLeadingSpace = separator != '\t'
	return reader
}

func trimCells(cells []string) []string {
	for i := range cells {
		cells[i] = strings.TrimSpace(cells[i])
	}
	return cells
}
