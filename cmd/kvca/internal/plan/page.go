package plan

import (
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

// chart has engines to the right, and the 90th percentile upward, on logarithmic scales.
type chart struct {
	Curves         []curve
	Engines, Times []mark
	Target         float64 // its Y
}

func (p *Plan) chart() (c chart) {
	most, low, high := 2, p.Target, p.Target
	for _, s := range p.Setups {
		for _, point := range s.Curve {
			most, low, high = max(most, point.Engines), min(low, point.TTFTP90), max(high, point.TTFTP90)
		}
	}
	bottom, top := math.Floor(math.Log10(low)), math.Floor(math.Log10(high))+1
	x := func(engines int) float64 { return 100 * math.Log(float64(engines)) / math.Log(float64(most)) }
	y := func(s float64) float64 { return 100 * (top - math.Log10(s)) / (top - bottom) }
	for engines := 1; engines <= most; engines *= 2 {
		c.Engines = append(c.Engines, mark{X: x(engines), Label: strconv.Itoa(engines)})
	}
	for power := bottom; power <= top; power++ {
		c.Times = append(c.Times, mark{Y: y(math.Pow(10, power)), Label: fmt.Sprint(math.Pow10(int(power)), " s")})
	}
	for _, s := range p.Setups {
		line := curve{Name: s.Name}
		for _, at := range s.Curve {
			line.Points = append(line.Points, mark{x(at.Engines), y(at.TTFTP90), fmt.Sprintf("%s: %s on %d", s.Name, seconds(at.TTFTP90), at.Engines)})
		}
		c.Curves = append(c.Curves, line)
	}
	c.Target = y(p.Target)
	return c
}

// WriteHTML writes the plan as one page that loads nothing and has no script. Its errors are those of out.
func (p *Plan) WriteHTML(out io.Writer) error {
	page := template.Must(template.New("plan").Parse(pageTemplate))
	return page.Execute(out, map[string]any{"Model": p.Model, "Summary": p.summary(), "Sections": p.sections(), "Notes": p.Notes, "Chart": p.chart()})
}
