package study

import (
	"fmt"
	"math"

	"kvca/bench/lab/report"
)

// comparisons is a table with two setups in each row, and the verdicts below it.
type comparisons struct {
	*runner
	table    report.Table
	verdicts report.Writer
}

// promise bounds how far a metric's mean may rise: by a share of its value before the change, or by an absolute margin if that is more.
type promise struct {
	name          string
	metric        metric
	share, margin float64
}

// compare makes a section of a function that adds rows.
func compare(rows func(*comparisons)) func(*runner, *report.Writer) {
	return func(r *runner, out *report.Writer) {
		c := &comparisons{runner: r, table: report.Table{Header: []string{
			"workload", "change", "mean last token, s: before", "after", "by", "p90 last token", "mean TTFT, s", "by", "p99 TTFT", "hit rate", "load CoV", "failed",
		}}}
		rows(c)
		out.Printf("%s\n", &c.table)
		out.Append(&c.verdicts)
	}
}

// add simulates a setup before and after a change, and checks the promises.
func (c *comparisons) add(change string, before, after setup, promises ...promise) {
	a, b := c.run(before), c.run(after)
	both := func(m metric) string { return fmt.Sprintf("%.3f to %.3f", a.mean(m), b.mean(m)) }
	by := func(m metric) string { return percent(b.above(a, m)) }
	c.table.Add(before, change, a.cell(meanLastToken), b.cell(meanLastToken), by(meanLastToken), by(p90LastToken),
		both(meanTTFT), by(meanTTFT), by(p99TTFT), both(hitRate), both(loadCoV), math.Ceil(b.mean(failed)))
	for _, p := range promises {
		p.check(&c.verdicts, fmt.Sprintf("%v, %s", before, change), a, b)
	}
}

// check prints the promise as a goal.
func (p promise) check(out *report.Writer, what string, before, after sample) {
	out.Goal(after.mean(p.metric), p.limit(before, after), "%s: %s %s; at most %s, and the seeds allow %s more", what, p.name,
		percent(after.above(before, p.metric)), percent(p.share), percent(p.seedAllowance(before, after)/before.mean(p.metric)))
}

// seedAllowance is the standard error of the difference between two samples, in the metric's unit.
// Both played the same seeds, so what a seed does to both alike does not count. One seed gives 0.
func (p promise) seedAllowance(before, after sample) float64 {
	n := min(len(before), len(after))
	if n < 2 {
		return 0
	}
	mean := after[:n].mean(p.metric) - before[:n].mean(p.metric)
	squares := 0.0
	for i := range n {
		squares += math.Pow(p.metric(after[i])-p.metric(before[i])-mean, 2)
	}
	return math.Sqrt(squares / float64(n*(n-1)))
}

func (p promise) kept(before, after sample) bool {
	return after.mean(p.metric) <= p.limit(before, after)
}

// limit is the highest mean after the change that keeps the promise.
func (p promise) limit(before, after sample) float64 {
	base := before.mean(p.metric)
	rise := base * p.share
	if p.margin > 0 {
		rise = max(rise, p.margin)
	}
	return base + rise + p.seedAllowance(before, after)
}
