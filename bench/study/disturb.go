package study

import (
	"fmt"
	"math"
	"time"

	"kvca/bench/report"
	"kvca/bench/sim"
)

// disturbed is the workload that is disturbed. Most of each prompt is cached, so there is much to
// lose, and a window of 5 s has a hundred requests.
var disturbed = place{"tenants-200", "70b"}

const (
	disturbedNodes  = 8
	disturbedLoad   = 0.15 // five conversations a second: five minutes of them
	disturbedWindow = 5 * time.Second
	disturbedAt     = 120 * time.Second
	disturbedFor    = 30 * time.Second
	// cold is how many windows at the beginning are not plotted: every prompt is new.
	cold = 6
	// smoothed is how many windows a plotted or judged figure is the mean of.
	smoothed = 3
)

// disturbance is something that goes wrong.
type disturbance struct {
	name string
	with func(*sim.Config)
	// at is when it begins; 0: it goes on all the time.
	at time.Duration
}

var disturbances = []disturbance{
	{"a node is lost for 30 s", func(c *sim.Config) {
		c.Disturb = []sim.Disturbance{
			{At: disturbedAt, Kind: sim.KillNode, Target: 1},
			{At: disturbedAt + disturbedFor, Kind: sim.StartNode, Target: 1},
		}
	}, disturbedAt},
	{"a backend is lost for 30 s", func(c *sim.Config) {
		c.Disturb = []sim.Disturbance{{At: disturbedAt, Kind: sim.RestartBackend, Target: 1, Down: disturbedFor}}
	}, disturbedAt},
	{"the same, without slow start", func(c *sim.Config) {
		c.Disturb = []sim.Disturbance{{At: disturbedAt, Kind: sim.RestartBackend, Target: 1, Down: disturbedFor}}
		c.SlowStart = -1
	}, disturbedAt},
	{"three of eight backends are removed, and added again after 30 s", func(c *sim.Config) {
		for target := range 3 {
			c.Disturb = append(c.Disturb,
				sim.Disturbance{At: disturbedAt, Kind: sim.RemoveBackend, Target: target},
				sim.Disturbance{At: disturbedAt + disturbedFor, Kind: sim.AddBackend, Target: target})
		}
	}, disturbedAt},
	{"1 % of messages are lost", func(c *sim.Config) { c.Loss = 0.01 }, 0},
}

func calm() Case {
	c := disturbed.under("cost", disturbedLoad).on(disturbedNodes)
	c.Config.Window = disturbedWindow
	return c
}

func (m disturbance) of() Case {
	c := calm()
	m.with(&c.Config)
	return c
}

func disturb() Experiment {
	e := Experiment{
		Name: "disturb", Cases: []Case{calm()},
		Question: "What do the loss of a node, of a backend, or of messages cost, and for how long?",
	}
	for _, m := range disturbances {
		e.Cases = append(e.Cases, m.of())
	}
	e.Show = func(page *Page, r *Results) {
		page.Say("%v at %.0f %% of the saturating rate, eight nodes of the default policy. Windows of %v, each figure the mean of %d of them and of all seeds. What is lost is so at "+
			"%v.", disturbed, 100*disturbedLoad, disturbedWindow, smoothed, disturbedAt)
		hits := Figure{Title: "Hit rate over time", Columns: len(disturbances)}
		ttft := Figure{Title: "Mean time to the first token over time", Columns: len(disturbances)}
		t := &report.Table{Header: []string{
			"", "hit rate, whole run", "undisturbed", "deepest dip", "until back within 0.02, s", "mean TTFT, whole run, s", "undisturbed", "highest rise, s", "until back within 10 %, s",
			"failed", "retried",
		}}
		before := r.Of(calm())
		for _, m := range disturbances {
			after := r.Of(m.of())
			hits.Panels = append(hits.Panels, overTime(m.name, hitRate.Name, before, after, windowHits))
			ttft.Panels = append(ttft.Panels, overTime(m.name, ttftMean.Name, before, after, windowTTFT))
			dip := dipOf(smooth(meanWindows(before, windowHits)), smooth(meanWindows(after, windowHits)), m.at, -1, func(float64) float64 { return 0.02 })
			rise := dipOf(smooth(meanWindows(before, windowTTFT)), smooth(meanWindows(after, windowTTFT)), m.at, 1, func(v float64) float64 { return 0.1 * v })
			t.Add(m.name, after.Cell(hitRate), before.Cell(hitRate), decimals3(dip.depth), dip.lasts(m), after.Cell(ttftMean), before.Cell(ttftMean),
				digits3(rise.depth), rise.lasts(m), after.Cell(failed), after.Cell(retried))
		}
		page.Show("disturb-hits", hits)
		page.Show("disturb-ttft", ttft)
		page.Table(t)
	}
	return e
}

var (
	failed  = Metric{"failed", func(r *sim.Result) float64 { return float64(r.Failed) }, decimals(0)}
	retried = Metric{"retried", func(r *sim.Result) float64 { return float64(r.Retried) }, decimals(0)}
)

func windowHits(w sim.Window) float64 { return w.HitRate }
func windowTTFT(w sim.Window) float64 { return w.TTFTMean }

// minWindowRequests is how many requests per seed a window needs. The last few conversations would only add
// noise.
const minWindowRequests = 20

// meanWindows are means over all requests of all seeds, window by window, as long
// as there are enough.
func meanWindows(s Sample, of func(sim.Window) float64) []float64 {
	var means []float64
	for i := 0; ; i++ {
		sum, requests := 0.0, 0
		for _, o := range s {
			if i < len(o.Result.Windows) {
				w := o.Result.Windows[i]
				sum += of(w) * float64(w.Requests)
				requests += w.Requests
			}
		}
		if requests == 0 || requests < minWindowRequests*len(s) && i > 0 {
			return means
		}
		means = append(means, sum/float64(requests))
	}
}

// smooth takes the mean of each value and those before it, smoothed of them: what
// happens at a time is not seen before it.
func smooth(values []float64) []float64 {
	list := make([]float64, len(values))
	for i := range values {
		from := max(0, i-smoothed+1)
		for _, v := range values[from : i+1] {
			list[i] += v / float64(i+1-from)
		}
	}
	return list
}

// dip is how far a figure is from what it would have been.
type dip struct {
	depth float64
	// last is the time until recovery, in seconds from the disturbance; NaN if the figure never
	// deviated.
	last float64
	ever bool // it was not back at the end
}

// within is how long after a disturbance has ended a deviation is still attributed to it.
const within = 30 * time.Second

// dipOf compares windows from a time on; sign is 1 where more is worse, and bound
// is how far off counts as away. A figure is back when it is so for several
// windows on end.
func dipOf(before, after []float64, at time.Duration, sign float64, bound func(float64) float64) dip {
	d := dip{last: math.NaN()}
	n := min(len(before), len(after))
	first := int(at / disturbedWindow)
	late := first + int((disturbedFor+within)/disturbedWindow)
	if at == 0 {
		late = n
	}
	steady := 0
	for i := first; i < n; i++ {
		off := sign * (after[i] - before[i])
		away := off > bound(before[i])
		switch {
		case away && (d.ever || i < late):
			d.ever, steady, d.last = true, 0, float64(i+1-first)*disturbedWindow.Seconds()
		case !away && d.ever:
			steady++
			d.ever = steady < smoothed
		}
		if i < late || d.ever {
			d.depth = max(d.depth, off)
		}
	}
	return d
}

func (d dip) lasts(m disturbance) string {
	switch {
	case m.at == 0:
		return "" // it goes on all the time
	case math.IsNaN(d.last):
		return "never away"
	case d.ever:
		return fmt.Sprintf("more than %.0f", d.last)
	}
	return fmt.Sprintf("%.0f", d.last)
}

func overTime(title, y string, before, after Sample, of func(sim.Window) float64) Panel {
	line := func(name string, s Sample) Line {
		l := Line{Name: name, Bare: true}
		for i, v := range smooth(meanWindows(s, of)) {
			if i < cold {
				continue
			}
			l.Points = append(l.Points, Point{X: float64(i+1) * disturbedWindow.Seconds(), Y: v, Low: v, High: v})
		}
		return l
	}
	return Panel{Title: title, X: "time, s", Y: y, FromZero: y == ttftMean.Name, Lines: []Line{line("disturbed", after), line("undisturbed", before)}}
}
