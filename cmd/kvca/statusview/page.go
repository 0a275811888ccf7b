// Package statusview lays out a node's status for a terminal: once ([Write]), or as a frame of kvca
// status --watch ([Screen]). [WriteList] fits other lists to a terminal. It prints texts as they
// are, so the caller must have escaped them.
package statusview

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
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

func (p *page) write(out io.Writer) error {
	_, err := io.WriteString(out, strings.Join(p.lines, "\n")+"\n")
	return err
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

// breakAt returns the last space within the width at which a line may break, or else the first
// beyond it, or -1. A number keeps the word after it, which may be its unit.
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

// table adds a paragraph of aligned columns, unless there are no rows. Tabs divide the titles and
// the cells of a row.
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

// columns adds a table of the first column and a range of the others. A name that is too long gets
// a line of its own.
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

// limitedTable is table for the first most rows. It counts the others, with a noun such as
// "tenants, less busy".
func (p *page) limitedTable(titles string, rows []string, most int, noun string) {
	most = min(most, p.maxRows)
	if len(rows)-1 <= most { // the count would take a line too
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

// maxUsageRows bounds the tenants and the models that are listed without details.
const maxUsageRows = 20

// Options say how a status is shown.
type Options struct {
	// Width is the terminal's, in characters. 0 is unlimited.
	Width int
	// Height is the terminal's, in lines. For Write, 0 stands for 40.
	Height int
	// All lists every backend, tenant and model. Otherwise a fleet of over 20 backends is summed up
	// to fit Height.
	All bool
	// Details adds further columns and the router's internals, and implies All.
	Details bool
}

// Write prints the summary, the tenants, and then the findings and the fleet. A large fleet has its
// faults first.
func Write(out io.Writer, s *clusterstatus.Status, o Options) error {
	p, usageRows := newPage(o.Width), maxUsageRows
	switch {
	case o.All, o.Details:
		usageRows = math.MaxInt - 1
	case len(s.Backends) > maxListedBackends:
		return largePage(s, o).write(out)
	}
	p.summary(s)
	p.usage(s.Usage, usageRows, o.Details)
	p.cache(s.Cache, usageRows)
	p.sessions(&s.Sessions)
	p.findings(s)
	p.groups(s)
	p.backends(s, o.Details)
	p.notes(backendProblems(s))
	p.notes(engineNotes(s))
	p.discovery(s)
	p.table(memberTitles, rowsOf(s.Members, memberRow))
	if o.Details {
		p.details(s)
	}
	return p.write(out)
}

// WriteBackends prints each backend with its address and all of its models, and says why any gets
// no requests.
func WriteBackends(out io.Writer, s *clusterstatus.Status, width int) error {
	p := newPage(width)
	if len(s.Backends) == 0 {
		p.text("There is no backend yet: add one with kvca backend add.")
	}
	p.table("BACKEND\tHEALTH\tACTIVE\tURL\tMODELS", rowsOf(s.Backends, func(b *clusterstatus.BackendStatus) string {
		return strings.Join([]string{b.ID, b.Health, shortCount(b.Active), b.URL, cmp.Or(strings.Join(b.Models, ", "), unknown)}, "\t")
	}))
	p.notes(backendProblems(s))
	return p.write(out)
}

// summary adds the line that the dashboard has too, the further problems, and the node's name.
func (p *page) summary(s *clusterstatus.Status) {
	summary := s.Summary
	if summary == nil {
		summary = clusterstatus.Summarize(s)
	}
	p.text("%s", summary.Text)
	problems := summary.Problems
	if summary.Level != "well" && len(problems) > 0 {
		problems = problems[1:] // the line has it
	}
	for _, problem := range problems[:min(len(problems), p.maxRows)] {
		p.text("%s", problem)
	}
	state := "ready"
	if !s.Ready {
		state = "not ready"
	}
	p.text("Node %s of cluster %s, version %s, is %s.", s.Node, s.Cluster, s.Version, state)
}

// cache adds what became of the prompt tokens of the first most models, with the remedies.
func (p *page) cache(c *accounting.CacheOverview, most int) {
	if c == nil || most == 0 {
		return
	}
	models := slices.DeleteFunc(slices.Clone(c.Models), func(m accounting.ModelCache) bool { return m.CachedTokens == nil && m.FollowUps == 0 })
	if len(models) == 0 && c.SavedTokens == 0 {
		return
	}
	p.paragraph()
	if c.SavedTokens > 0 {
		p.text("Caches have saved %s prompt tokens since the running nodes started.", shortCount(c.SavedTokens))
	}
	for _, m := range models[:min(len(models), most)] {
		p.text("%s, last %.0f minutes: %s", m.Model, c.WindowS/60, m.Text)
		for _, r := range m.Remedies {
			p.text("  What to do (%s): %s", r.Cause, r.Text)
		}
	}
	if len(models) > most {
		p.text("... %d more models, less busy", len(models)-most)
	}
	p.lackingNodes(c.Lacks)
}

func (p *page) findings(s *clusterstatus.Status) {
	for _, f := range s.Findings {
		p.paragraph()
		p.text("%s: %s", f.Kind, f.Problem)
		p.text("  Cost: %s", f.Cost)
		p.text("  What to do: %s", f.Advice)
	}
}

// Screen is one frame of kvca status --watch.
type Screen struct {
	Status *clusterstatus.Status
	// Fault says why there is no status.
	Fault error
	At    time.Time
	Options
}

// Lines renders the frame. It shortens all tables alike until they fit, and leaves out columns from
// the right. The terminal's last column stays empty, because some terminals erase it with the rest
// of the line.
func (s *Screen) Lines() []string {
	width, height := max(s.Width-1, 1), max(s.Height, 0)
	var titles string
	var backends, notes []string
	if s.Fault == nil {
		titles, backends = tabulate(worstFirst(s.Status.Backends), backendColumns, false)
		notes = append(rowsOf(s.Status.Findings, func(f *finding.Finding) string { return f.Problem }), backendProblems(s.Status)...)
	}
	var p *page
	for rows := height; p == nil || len(p.lines) > height && rows >= 0; rows-- {
		p = &page{width: width, maxRows: rows, dropsColumns: true}
		s.fill(p, titles, backends, notes)
	}
	lines := p.lines[:min(len(p.lines), height)]
	for i, line := range lines {
		lines[i] = crop(line, width)
	}
	return lines
}

func (s *Screen) fill(p *page, backendTitles string, backends, notes []string) {
	p.text("kvca status  %s  (q or ctrl-C ends)", s.At.Format(time.TimeOnly))
	if s.Fault != nil {
		p.notes([]string{"no status: " + s.Fault.Error(), "retrying every second"})
		return
	}
	p.summary(s.Status)
	p.usage(s.Status.Usage, p.maxRows, s.Details)
	p.cache(s.Status.Cache, p.maxRows/2) // a model takes several lines
	p.limitedTable(backendTitles, backends, p.maxRows, "backends, less loaded")
	p.notes(notes)
	if s.Details {
		p.links(s.Status)
	}
}

// worstFirst sorts backends: those that something is wrong with first, then by load.
func worstFirst(backends []clusterstatus.BackendStatus) []clusterstatus.BackendStatus {
	order := func(b *clusterstatus.BackendStatus) int {
		switch {
		case b.Health == "unhealthy":
			return 0
		case !isInService(b):
			return 1
		}
		return 2
	}
	return slices.SortedFunc(slices.Values(backends), func(a, b clusterstatus.BackendStatus) int {
		return cmp.Or(cmp.Compare(order(&a), order(&b)), cmp.Compare(b.Active, a.Active), cmp.Compare(b.NovelBlocks, a.NovelBlocks), cmp.Compare(a.ID, b.ID))
	})
}

func isInService(b *clusterstatus.BackendStatus) bool {
	return b.Health == "healthy" && b.Standing != "broken"
}

// crop shortens a line whose last word is too wide, and marks that. It drops digits at the cut,
// which could be mistaken for a figure.
func crop(line string, width int) string {
	runes := []rune(line)
	if len(runes) <= width {
		return line
	}
	return strings.TrimRight(string(runes[:width-1]), "0123456789. ") + ">"
}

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

// unknown stands for a figure that no request has shown.
const unknown = "-"

// figure formats a value, which may be unknown, times a factor.
func figure(format string, value *float64, factor float64) string {
	if value == nil {
		return unknown
	}
	return fmt.Sprintf(format, *value*factor)
}

func percent(share *float64) string { return figure("%.0f%%", share, 100) }

// milliseconds formats a time, which may be unknown.
func milliseconds(ms *float64) string {
	switch {
	case ms == nil:
		return unknown
	case *ms < 100:
		return fmt.Sprintf("%.1f ms", *ms)
	case *ms < 1000:
		return fmt.Sprintf("%.0f ms", *ms)
	}
	return fmt.Sprintf("%.1f s", *ms/1000)
}

// shortCount formats a count in at most six characters, as 9999, 12.3k or 456.7M.
func shortCount(n int64) string {
	if n < 10_000 {
		return strconv.FormatInt(n, 10)
	}
	value := float64(n) / 1000
	for _, unit := range "kMGTP" {
		if value < 999.95 {
			return fmt.Sprintf("%.1f%c", value, unit)
		}
		value /= 1000
	}
	return fmt.Sprintf("%.1fE", value)
}

func mebibytes(n int64) float64 { return float64(n) / (1 << 20) }

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
