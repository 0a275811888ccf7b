package recording

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"kvca/proxy/status/observe/tap"
)

// table reads CSV files with a row for each request. findHeader gets the leading lines until it has
// set header. Then the table serves as a format: parse gets each row, perhaps a second time, and
// finish gets the entries of one model, by ascending time.
type table struct {
	options Options
	clock   clock
	// text returns the file that is being read, for the further lines of a row.
	text      func() *text
	separator rune
	header    []string // nil until it is found
	positions [columnCount]int
	burstGPT  bool
	// log parses the rows of a table that also describes responses, by converting them to JSON
	// objects with the keys in memberNames. It is nil for tables of only arrivals and lengths,
	// which have millions of rows and take a faster path.
	log         *requestLog
	memberNames []string
}

// emptyCells are what exports write for a value that is missing, in lower case.
var emptyCells = []string{"", "-", "null", "nan", "none", "na", "n/a", `\n`, "#n/a"}

// usualNames are the names that an error suggests for the required columns.
var usualNames = [modelColumn]string{"timestamp", "input_tokens", "output_tokens"}

// shortRowError is a row that ends before a column that is needed.
type shortRowError struct{ cells, want int }

func (e shortRowError) Error() string {
	return fmt.Sprintf("it has %d cells: want the %d of the header", e.cells, e.want)
}

func newTable(o Options, text func() *text) *table {
	return &table{options: o, text: text, clock: clock{given: o.TimeUnit}}
}

// parse fills e from a row. keep is false for a row without a request. A skipError says why a row
// is left out.
func (f *table) parse(line []byte, e *entry) (keep bool, err error) {
	keep, err = f.parseRow(line, e)
	return keep, damaged(err)
}

func (f *table) parseRow(line []byte, e *entry) (keep bool, err error) {
	cells, err := readCells(f.text(), line, f.separator, len(f.header))
	switch {
	case err != nil:
		return false, err
	case strings.Join(cells, "") == "", slices.Equal(cells, f.header): // concatenated files repeat their header
		return false, nil
	case len(cells) <= slices.Max(f.positions[:sessionColumn]): // a required column or the model is missing
		return false, shortRowError{len(cells), len(f.header)}
	case strings.Join(cells[min(len(f.header), len(cells)):], "") != "":
		return false, fmt.Errorf("it has %d cells: want the %d of the header", len(cells), len(f.header))
	}
	if f.log != nil {
		return f.log.readRequest(f.members(cells), e)
	}
	e.group = strings.Clone(f.cell(cells, sessionColumn))
	e.setLoggedID(f.cell(cells, idColumn))
	return true, f.readRow(cells, e)
}

// members converts a row to the object that a JSON export would have.
func (f *table) members(cells []string) object {
	members := make(object)
	for position, cell := range cells[:min(len(cells), len(f.header))] {
		if isEmptyCell(cell) || f.memberNames[position] == "" {
			continue
		}
		value := []byte(cell)
		if !json.Valid(value) {
			value, _ = json.Marshal(cell) // a string: can't fail
		}
		members[f.memberNames[position]] = value
	}
	return members
}

func isEmptyCell(cell string) bool {
	return slices.ContainsFunc(emptyCells, func(empty string) bool { return strings.EqualFold(cell, empty) })
}

// cell returns a row's value in a column, "" if it has none.
func (f *table) cell(cells []string, column int) string {
	position := f.positions[column]
	if position < 0 || position >= len(cells) || isEmptyCell(cells[position]) {
		return ""
	}
	return cells[position]
}

func (f *table) readRow(cells []string, e *entry) error {
	at, input, output := f.cell(cells, timeColumn), f.cell(cells, inputColumn), f.cell(cells, outputColumn)
	if at == "" {
		return skipError{reason: "no time"}
	}
	var faults [3]error
	e.millis, faults[0] = f.clock.millis(at, e.number)
	e.Input, faults[1] = parseTokens(f.header[f.positions[inputColumn]], cmp.Or(input, "0"))
	e.Output, faults[2] = parseTokens(f.header[f.positions[outputColumn]], cmp.Or(output, "0"))
	if err := errors.Join(faults[:]...); err != nil {
		return err
	}
	if position := f.positions[modelColumn]; position >= 0 {
		e.Model = strings.Clone(cells[position])
	}
	if seconds, err := strconv.ParseFloat(cmp.Or(f.cell(cells, elapsedColumn), "0"), 64); f.burstGPT && err == nil && seconds > 0 { // the unit is unknown for other formats
		e.Duration = min(1000*seconds, maxMillis)
	}
	switch {
	case e.Input == 0:
		return skipError{reason: "no prompt tokens"}
	case output == "":
		e.remark = "without output tokens: the response is assumed to be as long as the others"
	case e.Output == 0 && f.burstGPT: // BurstGPT's marker for a failed request
		e.Unanswered = tap.Failed
	default:
		e.Output = max(e.Output, 1)
	}
	return nil
}

// findHeader accepts the line as the header if it has the required columns with one of the
// separators.
func (f *table) findHeader(line []byte) error {
	for _, separator := range ",;\t|" {
		cells := splitHeader(line, separator)
		positions, twice := positionsOf(cells)
		if missing := slices.Index(positions[:modelColumn], -1); missing >= 0 {
			if !slices.Contains(positions[missing+1:modelColumn], -1) { // the other required columns are present
				return fmt.Errorf("the header lacks a column such as %s: rename the one that has it", usualNames[missing])
			}
			continue
		}
		if twice != nil {
			return twice
		}
		f.separator, f.header, f.positions = separator, cells, positions
		f.burstGPT = letters(cells[positions[inputColumn]]) == "requesttokens"
		switch name := letters(cells[positions[timeColumn]]); {
		case name == "timestampms":
			f.clock.usual = time.Millisecond
		case name == "timestamps", name == "arrivedat", f.burstGPT:
			f.clock.usual = time.Second
		}
		f.chooseReader()
		return nil
	}
	return nil
}

// chooseReader sets log if the header has columns that describe responses.
func (f *table) chooseReader() {
	switch {
	case isSpendLog(f.header):
		f.memberNames = f.header
	case f.positions[endColumn] >= 0, f.positions[cachedColumn] >= 0:
		f.memberNames = make([]string, len(f.header))
		for column, position := range f.positions {
			if position >= 0 {
				f.memberNames[position] = fieldNames[column][0]
			}
		}
	default:
		return
	}
	f.log = newRequestLog(f.options)
	f.log.clock = f.clock
}

// isSpendLog reports whether a header has the required columns as LiteLLM spells them, and one that
// is only LiteLLM's.
func isSpendLog(header []string) bool {
	has := func(name string) bool { return slices.Contains(header, name) }
	return has("startTime") && has("prompt_tokens") && has("completion_tokens") && (has("model_group") || has("completionStartTime"))
}

// positionsOf returns where each column is, -1 for nowhere, and an error if a header has one twice.
func positionsOf(header []string) (positions [columnCount]int, twice error) {
	for column, names := range fieldSpellings {
		found := positionsNamed(header, names.exclusive)
		if len(found) > 1 {
			twice = fmt.Errorf("the columns %.40q and %.40q mean the same: want one of them", header[found[0]], header[found[1]])
		}
		positions[column] = slices.Concat(found, positionsNamed(header, names.further), []int{-1})[0]
	}
	return positions, twice
}

func positionsNamed(header, names []string) (positions []int) {
	for position, cell := range header {
		cell = letters(cell)
		if slices.ContainsFunc(names, func(name string) bool { return letters(name) == cell }) {
			positions = append(positions, position)
		}
	}
	return positions
}

func letters(name string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsLetter(r) {
			return -1
		}
		return unicode.ToLower(r)
	}, name)
}

func (f *table) finish(entries []*entry, r *Recording) error {
	if f.log != nil {
		return f.log.finish(entries, r)
	}
	assumeOutputs(entries)
	r.Format = "CSV table, " + f.clock.form
	r.nameWithoutPrompts(entries)
	f.clock.checkGivenUnit(r)
	return nil
}

// maxRowLines bounds the lines of one row. Beyond it, a quote is taken to have been left open.
const maxRowLines = 10_000

// rowSource gives a CSV reader one line at a time, so that it takes no more lines than its row has.
type rowSource struct {
	text   *text
	unread []byte
	// taken are the row's lines after its first, and bytes is their size.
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
			return 0, io.EOF // text.next will return the error again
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

// readCells returns the cells of the row that begins with the text's latest line. A row of several
// lines must have width cells. If it is damaged, its further lines are pushed back to be read
// again, since an open quote may have swallowed whole rows.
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
