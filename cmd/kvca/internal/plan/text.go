package plan

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

func seconds(s float64) string {
	switch {
	case s == 0:
		return "-"
	case s < 1:
		return fmt.Sprintf("%.0f ms", 1000*s)
	}
	return fmt.Sprintf("%.1f s", s)
}

// section is a part of the answer, on the terminal and on the page.
type section struct {
	Title string
	Rows  [][]string // the first has the columns' names
	Text  string
}

func (p *Plan) summary() string {
	return fmt.Sprintf("%d requests in %v, on a fleet of %d", p.Requests, millis(1000*p.Seconds).Round(time.Second), p.Engines)
}

func (p *Plan) sections() []section {
	compared := func(name string, f Figures) []string {
		return []string{name, fmt.Sprintf("%.3f", f.HitRate), strconv.Itoa(f.ComputedTokens), seconds(f.TTFTMean), seconds(f.TTFTP90)}
	}
	match := section{
		Title: "Match of the simulation: " + p.Match, Text: "Simulated engine: " + p.Fitted + ".",
		Rows: [][]string{{"traffic", "hit rate", "computed tokens", "TTFT mean", "TTFT p90"}, compared("recorded", p.Recorded), compared("simulated", p.Simulated)},
	}
	target := section{
		Title: "For 90 % of first tokens within " + millis(1000*p.Target).Round(time.Millisecond).String(),
		Rows:  [][]string{{"set-up", "engines needed", fmt.Sprint("hit rate on ", p.Engines), fmt.Sprint("TTFT p90 on ", p.Engines)}},
		Text:  fmt.Sprintf("With KVCA, today's fleet carries %.1f times this traffic.", p.Traffic),
	}
	if p.Traffic == 0 {
		target.Text = "Today's fleet misses the target even with a fraction of this traffic."
	}
	for _, s := range p.Setups {
		needed := strconv.Itoa(s.Needed)
		if s.Needed == 0 {
			needed = "out of reach"
		}
		target.Rows = append(target.Rows, []string{s.Name, needed, fmt.Sprintf("%.3f", s.Today.HitRate), seconds(s.Today.TTFTP90)})
	}
	return []section{match, target}
}

// WriteText writes the plan for a terminal. Its errors are those of out.
func (p *Plan) WriteText(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintf(w, "Model %q: %s\n", p.Model, p.summary())
	for _, s := range p.sections() {
		fmt.Fprintf(w, "\n%s\n", s.Title)
		for _, row := range s.Rows {
			fmt.Fprintf(w, "  %s\n", strings.Join(row, "\t"))
		}
		fmt.Fprintln(w, s.Text)
	}
	for _, note := range p.Notes {
		fmt.Fprintf(w, "Note: %s.\n", note)
	}
	return w.Flush()
}
