package statusview

import (
	"cmp"
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// maxCellRunes bounds a cell of such a list. A UUID fits.
const maxCellRunes = 36

// ListColumn is a column of WriteList.
type ListColumn[T any] struct {
	Title string
	// Order says which columns get space first, from 1 on. Those with 0 are always shown, and are
	// truncated if they must be.
	Order int
	// Cell returns "" for nothing to show.
	Cell func(*T) string
}

// filledColumn has a column's title and cells, and the width at which it is shown. That is 0 if it
// is left out.
type filledColumn struct {
	cells        []string
	order, width int
}

// WriteList prints a list as a table of the columns that fit a width, and names the others. Empty
// columns are left out silently. The width 0 is unlimited, and has all columns.
func WriteList[T any](out io.Writer, list []T, columns []ListColumn[T], width int) error {
	var filled []*filledColumn
	for _, c := range columns {
		f := &filledColumn{cells: []string{c.Title}, order: c.Order}
		for i := range list {
			f.cells = append(f.cells, cmp.Or(c.Cell(&list[i]), unknown))
		}
		for _, cell := range f.cells {
			f.width = min(max(f.width, utf8.RuneCountInString(cell)), maxCellRunes)
		}
		if width <= 0 || slices.ContainsFunc(f.cells[1:], func(cell string) bool { return cell != unknown }) {
			filled = append(filled, f)
		}
	}
	p := newPage(width)
	leftOut := fitColumns(filled, p.width)
	for row := range len(list) + 1 {
		p.lines = append(p.lines, lineOf(filled, row))
	}
	if len(leftOut) > 0 {
		p.paragraph()
		p.text("A wider terminal, or --json, also shows %s.", strings.Join(leftOut, ", "))
	}
	return p.write(out)
}

// fitColumns sets the columns' widths so that a line fits, and returns the titles of those that it
// leaves out.
func fitColumns(columns []*filledColumn, width int) (leftOut []string) {
	var shown []*filledColumn
	room := width + gap
	for _, c := range slices.SortedStableFunc(slices.Values(columns), func(a, b *filledColumn) int { return cmp.Compare(a.order, b.order) }) {
		if c.order > 0 && c.width+gap > room {
			c.width = 0
			leftOut = append(leftOut, c.cells[0])
			continue
		}
		room -= c.width + gap
		shown = append(shown, c)
	}
	for ; room < 0; room++ {
		widest := slices.MaxFunc(shown, func(a, b *filledColumn) int { return cmp.Compare(a.width, b.width) })
		widest.width = max(widest.width-1, 1)
	}
	return leftOut
}

func lineOf(columns []*filledColumn, row int) string {
	var line strings.Builder
	for _, c := range columns {
		if c.width == 0 {
			continue
		}
		cell := []rune(c.cells[row])
		if len(cell) > c.width {
			cell = append(cell[:c.width-1], '…')
		}
		line.WriteString(string(cell) + strings.Repeat(" ", c.width-len(cell)+gap))
	}
	return strings.TrimRight(line.String(), " ")
}
