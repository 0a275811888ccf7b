package plan

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"kvca/bench/sim/recording"
)

func seconds(s float64) string {
	switch {
	case s == 0:
		return "-"
	case s < 0.1:
		return fmt.Sprintf("%.3g ms", 1000*s)
	case s < 1:
		return fmt.Sprintf("%.0f ms", 1000*s)
	}
	return fmt.Sprintf("%.1f s", s)
}

// exactly returns a target in seconds as the user has written it.
func exactly(s float64) time.Duration { return recording.Millis(1000 * s).Round(time.Microsecond) }

func rate(perSecond float64) string {
	if perSecond < 10 {
		return fmt.Sprintf("%.2f", perSecond)
	}
	return fmt.Sprintf("%.1f", perSecond)
}

func engines(n int) string {
	if n == 1 {
		return "1 engine"
	}
	return fmt.Sprintf("%d engines", n)
}

// section is a part of the report, on the terminal and on the HTML page.
type section struct {
	Title string
	Rows  [][]string // the first has the columns' names
	Text  []string
}

// title names what the plan is for.
func (p *Plan) title() string {
	if p.Model == "" {
		return "Traffic"
	}
	return fmt.Sprintf("Model %q", p.Model)
}

func (p *Plan) summary() string {
	text := fmt.Sprintf("%d requests in %v, %s a second", p.Requests, recording.Millis(1000*p.Seconds).Round(time.Second), rate(float64(p.Requests)/p.Seconds))
	if p.From != "" {
		text += fmt.Sprintf(", from %s to %s", p.From, p.To)
	}
	if p.Engines > 0 {
		text += ", on " + engines(p.Engines)
	}
	return text + " (" + p.Format + ")"
}

func (p *Plan) sections() []section {
	return []section{p.matchSection(), p.neededSection(), p.todaySection()}
}

var timeColumns = []string{"TTFT p90", "TPOT p90", "response mean"}

func (f *Figures) timeCells() []string {
	return []string{seconds(f.TTFTP90), seconds(f.TPOTP90), seconds(f.AnswerMean)}
}

func (p *Plan) matchSection() section {
	s := section{Title: "Match of the simulation: " + p.Match, Text: []string{"Simulated engine: " + p.Fitted + "."}}
	if p.SizedFor != "" {
		s.Text = append(s.Text, "The fleets below have an engine that also explains the file: "+p.SizedFor+".")
	}
	if p.Recorded == (Figures{}) {
		return s
	}
	s.Text = append(s.Text, fmt.Sprintf("All figures leave out the first %.0f %% of the requests, which warm the simulated caches.", 100*warmUpShare))
	row := func(name string, f Figures) []string {
		return append([]string{name, fmt.Sprintf("%.3f", f.HitRate), strconv.Itoa(f.ComputedTokens), seconds(f.TTFTMean)}, f.timeCells()...)
	}
	s.Rows = [][]string{append([]string{"traffic", "hit rate", "computed tokens", "TTFT mean"}, timeColumns...), row("recorded", p.Recorded), row("simulated", p.Simulated)}
	return s
}

func (p *Plan) neededSection() section {
	t := cmp.Or(p.Reachable, new(p.targets()))
	s := section{
		Title: fmt.Sprintf("To serve %.3g %% of the recorded requests a second, with 90 %% of first tokens within %v", 100*t.Throughput, exactly(t.TTFT)),
		Rows:  [][]string{append(append([]string{"setup", "engines needed", "requests/s"}, timeColumns...), "limited by")},
	}
	if t.TPOT > 0 {
		s.Title += fmt.Sprintf(" and %v for each further one", exactly(t.TPOT))
	}
	if p.Reachable != nil {
		s.Title = "No fleet meets your targets. " + s.Title + " instead"
		s.Text = []string{"Beyond these fleets, more engines gain little."}
	}
	for _, u := range p.Setups {
		s.Rows = append(s.Rows, u.neededRow(*t, p.doubt()))
	}
	if p.Range != nil {
		s.Text = append(s.Text, p.Range.sentence())
	}
	s.Text = append(s.Text, p.reserveSentences()...)
	if slices.ContainsFunc(p.Setups, func(u Setup) bool { return u.Useful > 0 && u.targets != *t }) {
		s.Text = append(s.Text, "\"none\": no number of engines is enough. The row is for the fleet beyond which more engines gain little.")
	}
	if len(p.Shortage) == 2 {
		without, with := p.Shortage[0], p.Shortage[1]
		s.Text = append(s.Text, fmt.Sprintf("With only %s, KVCA with --session-wait 0 serves %s requests/s at a TTFT p90 of %s; with --session-wait %s, %s at %s%s.",
			engines(with.Engines), rate(without.Rate), seconds(without.TTFTP90), shortDuration(p.sessionWait), rate(with.Rate), seconds(with.TTFTP90), p.doubt()))
	}
	return s
}

// neededRow returns the setup's row in the table of fleet sizes. doubt is appended to the size. At
// most one of Needed and Useful is set: the smallest fleet that meets the user's targets, or else
// the fleet beyond which more engines gain little. The last column lists the targets that the next
// smaller fleet misses, or that this one misses if no fleet meets them.
func (u *Setup) neededRow(t Targets, doubt string) []string {
	size := u.Needed + u.Useful
	needed, at, limit := strconv.Itoa(size), u.find(size), pointOn(u.runs(), size-1)
	switch {
	case size == 0:
		at = &u.Curve[len(u.Curve)-1]
		limit = at
		needed = fmt.Sprint("over ", at.Engines)
	case u.targets != t:
		limit = at
		needed = fmt.Sprint("none; on ", size)
	}
	misses := "-"
	if limit != nil {
		misses = cmp.Or(strings.Join(t.misses(*limit), ", "), "nearly full CPU cache")
	}
	return append(append([]string{u.Name, needed + doubt, rate(at.Rate)}, at.timeCells()...), misses)
}

// todaySection compares all setups on one fleet. It adds how much more traffic today's engines
// would carry (Traffic), unless their number is unknown, the simulation does not explain the
// recording, or no fleet meets the targets.
func (p *Plan) todaySection() section {
	s := section{Title: "On " + engines(p.ComparedOn) + p.doubt(), Rows: [][]string{append([]string{"setup", "hit rate", "requests/s"}, timeColumns...)}}
	for _, u := range p.Setups {
		s.Rows = append(s.Rows, append([]string{u.Name, fmt.Sprintf("%.3f", u.Today.HitRate), rate(u.Today.Rate)}, u.Today.timeCells()...))
	}
	switch {
	case p.Engines == 0, p.refusedUnexplained, p.Match == "poor", p.Reachable != nil:
	case p.Traffic == 0:
		s.Text = []string{"Today's fleet misses the targets even with a fraction of this traffic."}
	default:
		s.Text = []string{fmt.Sprintf("With KVCA, today's fleet can serve %.2f times this traffic within the targets%s.", p.Traffic, p.doubt())}
	}
	return s
}

// legend explains the tables' abbreviations.
const legend = "TTFT is the time to the first token, and TPOT the time per output token after it."

// WriteText writes the plan for a terminal. It fails only if out does.
func (p *Plan) WriteText(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	fmt.Fprintf(w, "%s: %s\n%s\n", p.title(), p.summary(), legend)
	for _, s := range p.sections() {
		fmt.Fprintf(w, "\n%s\n", s.Title)
		for _, row := range s.Rows {
			fmt.Fprintf(w, "  %s\n", strings.Join(row, "\t"))
		}
		for _, text := range s.Text {
			fmt.Fprintln(w, text)
		}
	}
	if len(p.Notes) > 0 {
		fmt.Fprintln(w)
	}
	for _, note := range p.Notes {
		fmt.Fprintf(w, "Note: %s.\n", note)
	}
	return w.Flush()
}

//go:embed page.html
var pageTemplate string

// mark is a labelled point in the chart, in percent of its width and height.
type mark struct {
	X, Y  float64
	Label string
}

// curve is a setup's line in the chart.
type curve struct {
	Name   string
	Points []mark
}

// chart plots one figure against the number of engines, which is on a logarithmic X axis.
type chart struct {
	Title           string
	Curves          []curve
	Engines, Levels []mark
	Target          float64 // the Y coordinate of the target line
}

// scale is the Y axis of a chart.
type scale struct {
	title  string
	of     func(*Point) float64
	target float64
	y      func(value float64) float64
	levels []float64
	label  func(value float64) string
}

// timeScale returns a logarithmic axis for a time.
func (p *Plan) timeScale(title string, target float64, of func(*Point) float64) scale {
	low, high := target, target
	for _, s := range p.Setups {
		for _, point := range s.Curve {
			low, high = min(low, cmp.Or(of(&point), low)), max(high, of(&point))
		}
	}
	bottom, top := math.Floor(math.Log10(low)), math.Floor(math.Log10(high))+1
	s := scale{title: title, of: of, target: target, label: seconds}
	s.y = func(value float64) float64 { return min(100*(top-math.Log10(value))/(top-bottom), 100) }
	for power := bottom; power <= top; power++ {
		s.levels = append(s.levels, math.Pow(10, power))
	}
	return s
}

func (p *Plan) charts() []chart {
	const top = 1.1 // the top of the throughput axis
	scales := []scale{{
		title: "Share of the recorded requests a second", of: func(at *Point) float64 { return at.Throughput }, target: p.TargetThroughput,
		y: func(share float64) float64 { return 100 * max(top-share, 0) / top }, levels: []float64{0, 0.25, 0.5, 0.75, 1},
		label: func(share float64) string { return fmt.Sprintf("%.0f %%", 100*share) },
	}, p.timeScale("TTFT p90", p.Target, func(at *Point) float64 { return at.TTFTP90 })}
	if p.TargetTPOT > 0 {
		scales = append(scales, p.timeScale("TPOT p90", p.TargetTPOT, func(at *Point) float64 { return at.TPOTP90 }))
	}
	var charts []chart
	for _, s := range scales {
		charts = append(charts, p.chart(s))
	}
	return charts
}

func (p *Plan) chart(s scale) chart {
	c, most := chart{Title: s.title, Target: s.y(s.target)}, 2
	for _, u := range p.Setups {
		most = max(most, u.Curve[len(u.Curve)-1].Engines)
	}
	x := func(engines int) float64 { return 100 * math.Log(float64(engines)) / math.Log(float64(most)) }
	for engines := 1; engines <= most; engines *= 2 {
		c.Engines = append(c.Engines, mark{X: x(engines), Label: strconv.Itoa(engines)})
	}
	for _, level := range s.levels {
		c.Levels = append(c.Levels, mark{Y: s.y(level), Label: s.label(level)})
	}
	for _, u := range p.Setups {
		line := curve{Name: u.Name}
		for _, at := range u.Curve {
			value := s.of(&at)
			line.Points = append(line.Points, mark{x(at.Engines), s.y(value), fmt.Sprintf("%s: %s on %d", u.Name, s.label(value), at.Engines)})
		}
		c.Curves = append(c.Curves, line)
	}
	return c
}

// WriteHTML writes the plan as one page that loads nothing and has no script. It fails only if out
// does.
func (p *Plan) WriteHTML(out io.Writer) error {
	page := template.Must(template.New("plan").Parse(pageTemplate))
	return page.Execute(out, map[string]any{
		"Model": cmp.Or(p.Model, "this traffic"), "Summary": p.summary(), "Legend": legend, "Sections": p.sections(), "Notes": p.Notes, "Charts": p.charts(),
	})
}
