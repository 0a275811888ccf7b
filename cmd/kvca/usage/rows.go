package usage

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
)

// table has the sums of a report while the logs are read. A row of the report has one tally for
// each price among its requests.
type table struct {
	// indexes finds a tally by request.row.
	indexes map[string]uint32
	tallies []tally
	maxRows int
}

// tally is some sums, and the note on their key. The note does not distinguish rows: a key stays
// one row if its note has changed, or if some of its lines are from a release that logged no notes.
type tally struct {
	Tokens
	// note is from the latest line that has one, and notedAt is that line's time.
	note    []byte
	notedAt int64
}

// keepLatestNote takes the note of a line with that time. The result does not depend on the order
// of the lines.
func (t *tally) keepLatestNote(note []byte, at int64) {
	if len(note) > 0 && cmp.Or(cmp.Compare(at, t.notedAt), bytes.Compare(note, t.note)) > 0 {
		t.note = append(t.note[:0], note...)
		t.notedAt = at
	}
}

// indexOf returns the index of a key's tally, which it adds if necessary.
func (t *table) indexOf(key []byte) (uint32, error) {
	index, ok := t.indexes[string(key)]
	if !ok {
		if len(t.tallies) == t.maxRows {
			return 0, fmt.Errorf("the report would have more than %d rows: want fewer columns in --by, or a shorter period", t.maxRows)
		}
		index = uint32(len(t.tallies))
		t.indexes[string(key)] = index
		t.tallies = append(t.tallies, tally{})
	}
	return index, nil
}

// rows returns the report's rows with their costs, and the names by which the prices were looked
// up.
func (t *table) rows(prices Prices) (rows []Row, pricedAs map[string]bool) {
	type part struct {
		names []string // the last is the price's
		*tally
	}
	parts := make([]part, 0, len(t.tallies))
	for key, index := range t.indexes {
		parts = append(parts, part{splitNames(key), &t.tallies[index]})
	}
	slices.SortFunc(parts, func(a, b part) int { return slices.Compare(a.names, b.names) })
	rows, pricedAs = make([]Row, 0, len(parts)), make(map[string]bool)
	var notes tally // of the last row
	for _, p := range parts {
		names, model := p.names[:len(p.names)-1], p.names[len(p.names)-1]
		if len(rows) == 0 || !slices.Equal(names, rows[len(rows)-1].Names) {
			rows = append(rows, Row{Names: names})
			notes = tally{}
		}
		notes.keepLatestNote(p.note, p.notedAt)
		row := &rows[len(rows)-1]
		row.add(&p.Tokens)
		row.Cost += prices[model].cost(&p.Tokens)
		row.Note = string(notes.note)
		pricedAs[model] = true
	}
	return rows, pricedAs
}
