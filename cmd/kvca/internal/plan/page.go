package plan

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"math"
	"strconv"
)

//go:embed page.html
var pageTemplate string

// mark is a labelled place in the chart, in per cent of its width and height.
type mark struct {
	X, Y  float64
	Label string
}

// curve is a set-up's line in the chart.
type curve struct {
	Name   string
	Points []mark
}

// chart has engines to the right, on a logarithmic scale, and one figure upward.
type chart struct {
	Title           string
	Curves          []curve
	Engines, Levels []mark
	Target          float64 // its Y
}

// scale places a figure in a chart.
type scale struct {
	title  string
	of     func(*Point) float64
	target float64
	y      func(value float64) float64
	levels []float64
	label  func(value float64) string
}

// timeScale is logarithmic.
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
	const top = 1.1 // of the throughput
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

// WriteHTML writes the plan as one page that loads nothing and has no script. Its errors are those of out.
func (p *Plan) WriteHTML(out io.Writer) error {
	page := template.Must(template.New("plan").Parse(pageTemplate))
	return page.Execute(out, map[string]any{
		"Model": cmp.Or(p.Model, "this traffic"), "Summary": p.summary(), "Legend": legend, "Sections": p.sections(), "Notes": p.Notes, "Charts": p.charts(),
	})
}
