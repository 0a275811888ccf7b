package statusview

import (
	"fmt"
	"math"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// gap is the space between two columns.
	gap = 2
	// minNameWidth is the least that a table's first column shrinks to.
	minNameWidth = 8
)

// page collects lines that fit a width. Only a word that is wider than that overflows.
type page struct {
	width int
	// maxRows bounds the rows of each limitedTable.
	maxRows int
	// dropsColumns leaves out the columns that don't fit. Otherwise they follow in a further table.
	dropsColumns bool
	lines        []string
}

// newPage returns a page without a bound on rows. The width 0 is unlimited.
func newPage(width int) *page {
	if width <= 0 {
		width = math.MaxInt32
	}
	return &page{width: width, maxRows: math.MaxInt}
}

// paragraph ends what came before with an empty line.
func (p *page) paragraph() {
	if n := len(p.lines); n > 0 && p.lines[n-1] != "" {
		p.lines = append(p.lines, "")
	}
}

// text adds a line, and wraps it with a hanging indent.
func (p *page) text(format string, args ...any) {
	line := []rune(strings.TrimRight(fmt.Sprintf(format, args...), " "))
	indent := strings.Repeat(" ", gap)
	if len(line) > 0 && line[0] == ' ' {
		indent += indent
	}
	for len(line) > p.width {
		at := breakAt(line, p.width)
		if at < 0 {
			break
		}
		p.lines = append(p.lines, strings.TrimRight(string(line[:at]), " "))
		line = []rune(indent + strings.TrimLeft(string(line[at:]), " "))
	}
	p.lines = append(p.lines, string(line))
}

// breakAt returns the last space within the width at which a line may break, or else the first beyond it, or -1.
// A number keeps the word after it, which may be its unit.
func breakAt(line []rune, width int) int {
	at := -1
	for i := 1; i < len(line) && (i <= width || at < 0); i++ {
		beforeUnit := unicode.IsDigit(line[i-1]) && i+1 < len(line) && line[i+1] != ' '
		if line[i] == ' ' && line[i-1] != ' ' && !beforeUnit {
			at = i
		}
	}
	return at
}

// table adds a paragraph of aligned columns, unless there are no rows. Tabs divide the titles and the cells of a row.
func (p *page) table(titles string, rows []string) {
	if len(rows) == 0 {
		return
	}
	cells := [][]string{strings.Split(titles, "\t")}
	widths := make([]int, len(cells[0]))
	for _, row := range rows {
		cells = append(cells, strings.Split(row, "\t"))
	}
	for _, row := range cells {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	if room := p.width - sumWithGaps(widths[1:]); room >= max(minNameWidth, len(cells[0][0])) {
		widths[0] = min(widths[0], room)
	} else {
		widths[0] = min(widths[0], p.width/3)
	}
	for from := 1; from < len(widths); {
		to := from + 1
		for to < len(widths) && widths[0]+sumWithGaps(widths[from:to+1]) <= p.width {
			to++
		}
		p.columns(cells, widths, from, to)
		if p.dropsColumns {
			return
		}
		from = to
	}
}

// columns adds a table of the first column and a range of the others. A name that is too long gets a line of its own.
func (p *page) columns(cells [][]string, widths []int, from, to int) {
	p.paragraph()
	for _, row := range cells {
		name := row[0]
		if utf8.RuneCountInString(name) > widths[0] {
			p.text("%s", name)
			name = ""
		}
		line := fmt.Sprintf("%-*s", widths[0], name)
		for i := from; i < to; i++ {
			line += fmt.Sprintf("%*s%-*s", gap, "", widths[i], row[i])
		}
		p.text("%s", line)
	}
}

func sumWithGaps(widths []int) (sum int) {
	for _, width := range widths {
		sum += gap + width
	}
	return sum
}

// limitedTable is table for the first most rows. It counts the others, with a noun such as "tenants, less busy".
func (p *page) limitedTable(titles string, rows []string, most int, noun string) {
	most = min(most, p.maxRows)
	if len(rows) <= most+1 { // the count would take a line too
		p.table(titles, rows)
		return
	}
	p.paragraph()
	p.table(titles, rows[:most])
	p.text("... %d more %s", len(rows)-most, noun)
}

// rowsOf formats each element of a list, and leaves out those for which that gives "".
func rowsOf[T any](list []T, format func(*T) string) (rows []string) {
	for i := range list {
		if row := format(&list[i]); row != "" {
			rows = append(rows, row)
		}
	}
	return rows
}
