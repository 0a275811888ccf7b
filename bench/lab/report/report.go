package report

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// Writer prints a report, and keeps it for a file where one is wanted. The zero Writer only
// keeps it.
type Writer struct {
	screen io.Writer
	path   string
	text   []byte
	// Broken is set once a check has failed.
	Broken bool
}

// New begins a report with its head. name is the file below dir that Close
// writes, empty for none.
func New(screen io.Writer, dir, name, command string) (*Writer, error) {
	w := &Writer{screen: screen}
	if name != "" {
		if name != filepath.Base(name) {
			return nil, fmt.Errorf("output %q: want a file name without a path", name)
		}
		w.path = filepath.Join(dir, name)
	}
	w.Printf("%s\n%s\n`%s` at %s\n\n", time.Now().UTC().Format("2006-01-02 15:04 UTC"), Machine(), command, sourceCommit())
	return w, nil
}

// gitTimeout bounds the search for the commit.
const gitTimeout = 10 * time.Second

// sourceCommit names the commit of the working directory, which is the code that a simulation measures.
func sourceCommit() string {
	ctx, cancel := context.WithTimeout(context.Background(), gitTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "git", "rev-parse", "--short=8", "HEAD").Output()
	if err != nil {
		return "an unknown commit"
	}
	commit := strings.TrimSpace(string(out))
	if exec.CommandContext(ctx, "git", "diff", "--quiet", "HEAD", "--", ":/*.go").Run() != nil {
		return commit + ".dirty"
	}
	return commit
}

// Printf writes text to the screen and to the report.
func (w *Writer) Printf(format string, args ...any) {
	text := fmt.Appendf(nil, format, args...)
	w.text = append(w.text, text...)
	if w.screen != nil {
		_, _ = w.screen.Write(text)
	}
}

// Append adds the text of a part that was written apart, and takes over its failed checks.
func (w *Writer) Append(part *Writer) {
	w.Printf("%s", part)
	w.Broken = w.Broken || part.Broken
}

// String is the report so far.
func (w *Writer) String() string { return string(w.text) }

// Distance says whether a value meets a goal of at most limit, and else by how much it misses it.
func Distance(value, limit float64) string {
	if value <= limit {
		return "met"
	}
	return fmt.Sprintf("missed by %.1f %%", 100*(value/limit-1))
}

// Goal reports a value whose goal is at most limit, which is above zero. Unlike a check, a goal
// never fails the command.
func (w *Writer) Goal(value, limit float64, format string, args ...any) {
	w.Printf("* goal %s: %s\n", Distance(value, limit), fmt.Sprintf(format, args...))
}

// GoalAtLeast is Goal for a value whose goal is at least limit, which is above zero.
func (w *Writer) GoalAtLeast(value, limit float64, format string, args ...any) {
	w.Goal(2*limit-value, limit, format, args...) // as far above the limit as the value is below it
}

// Verdict is the word for a promise in a report.
func Verdict(kept bool) string {
	if kept {
		return "kept"
	}
	return "BROKEN"
}

// Check reports whether a promise was kept, and sets Broken if not. It is for what chance and a slow machine can't cause: a failed
// request, a wrong answer or a leak. A time or a rate is a Goal.
func (w *Writer) Check(kept bool, format string, args ...any) {
	w.Broken = w.Broken || !kept
	w.Printf("* %s: %s\n", Verdict(kept), fmt.Sprintf(format, args...))
}

// CheckNil reports a promise that is kept if err is nil.
func (w *Writer) CheckNil(err error, format string, args ...any) {
	w.Check(err == nil, format, args...)
	if err != nil {
		w.Printf("  %.1000v\n", err)
	}
}

// Close writes the file.
func (w *Writer) Close() error {
	if w.path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(w.path), 0o755); err != nil {
		return fmt.Errorf("write report: %w", err)
	}
	if err := os.WriteFile(w.path, w.text, 0o644); err != nil {
		return fmt.Errorf("write report: %w", err)
	}
	return nil
}

// Table is a Markdown table.
type Table struct {
	Header []string
	Rows   [][]string
}

// Add appends a row; cells are written with %v.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		row[i] = fmt.Sprint(c)
	}
	t.Rows = append(t.Rows, row)
}

// String is the table as Markdown, its columns aligned.
func (t *Table) String() string {
	width := make([]int, len(t.Header))
	for _, row := range append([][]string{t.Header}, t.Rows...) {
		for i, cell := range row {
			width[i] = max(width[i], len([]rune(cell)))
		}
	}
	var b strings.Builder
	line(&b, t.Header, width)
	for _, w := range width {
		b.WriteString("|" + strings.Repeat("-", w+2))
	}
	b.WriteString("|\n")
	for _, row := range t.Rows {
		line(&b, row, width)
	}
	return b.String()
}

func line(b *strings.Builder, cells []string, width []int) {
	for i, w := range width {
		cell := ""
		if i < len(cells) {
			cell = cells[i]
		}
		b.WriteString("| " + cell + strings.Repeat(" ", w-len([]rune(cell))+1))
	}
	b.WriteString("|\n")
}

// Machine describes what a benchmark ran on, in one line.
func Machine() string {
	return fmt.Sprintf("%s, %d cores, %s memory, Linux %s, %s",
		field("/proc/cpuinfo", "model name"), runtime.NumCPU(), memory(), kernel(), runtime.Version())
}

// field is the first value of a key in a file of "key : value" lines.
func field(path, key string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return "unknown"
	}
	return fieldOf(string(text), key)
}

func fieldOf(text, key string) string {
	for l := range strings.Lines(text) {
		if k, v, ok := strings.Cut(l, ":"); ok && strings.TrimSpace(k) == key {
			return strings.TrimSpace(v)
		}
	}
	return "unknown"
}

func memory() string {
	var kB int64
	if _, err := fmt.Sscanf(field("/proc/meminfo", "MemTotal"), "%d kB", &kB); err != nil {
		return "unknown"
	}
	return fmt.Sprintf("%.0f GB", float64(kB)/(1<<20))
}

func kernel() string {
	text, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(text))
}
