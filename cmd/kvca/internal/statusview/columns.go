package statusview

import (
	"slices"
	"strings"
)

// column is one column of a table with a row for each T.
type column[T any] struct {
	title string
	cell  func(*T) string
	// when decides from all its cells whether the column is shown without details. nil is always.
	when func(cells []string) bool
}

func asDetail([]string) bool { return false }

func ifAny(cells []string) bool {
	return slices.ContainsFunc(cells, func(cell string) bool { return cell != unknown && cell != "0" })
}

func ifDifferent(cells []string) bool {
	return slices.ContainsFunc(cells, func(cell string) bool { return cell != cells[0] })
}

// tabulate returns the titles and the rows for page.table. With details they have all columns.
func tabulate[T any](list []T, columns []column[T], details bool) (titles string, rows []string) {
	lines := make([][]string, 1+len(list))
	for _, c := range columns {
		cells := []string{c.title}
		for i := range list {
			cells = append(cells, c.cell(&list[i]))
		}
		if details || c.when == nil || c.when(cells[1:]) {
			for i, cell := range cells {
				lines[i] = append(lines[i], cell)
			}
		}
	}
	for _, line := range lines[1:] {
		rows = append(rows, strings.Join(line, "\t"))
	}
	return strings.Join(lines[0], "\t"), rows
}
