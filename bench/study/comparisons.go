package study

import (
	"fmt"
	"math"

	"kvca/bench/report"
)

// comparisons is a table with two setups in each row, and the verdicts below it.
type comparisons struct {
	*runner
	table    report.Table
	verdicts report.Writer
}

// promise bounds how far a metric may rise: by a share of the base, or else by an absolute margin.
type promise struct {
	name          string
	metric        metric
	share, margin float64
}

// compare makes a section of a function that adds rows.
func compare(rows func(*comparisons)) func(*runner, *report.Writer) {
	return func(r *runner, out *report.Writer) {
		c := &comparisons{runner: r, table: report.Table{Header: []string{
			"workload", "change", "mean TTFT, s: before", "after", "by", "p99 TTFT", "time to the last token", "hit rate", "load CoV", "failed",
		}}}
		rows(c)
		out.Printf("%s\n%s", &c.table, &c.verdicts)
	}
}

// add simulates a setup before and after a change, and checks the promises.
func (c *comparisons) add(change string, before, after setup, promises ...promise) {
	a, b := c.run(before), c.run(after)
	both := func(m metric) string { return fmt.Sprintf("%.3f to %.3f", a.mean(m), b.mean(m)) }
	by := func(m metric) string { return percent(b.above(a, m)) }
	c.table.Add(before, change, a.cell(meanTTFT), b.cell(meanTTFT), by(meanTTFT), by(p99TTFT), by(answerTime),
		both(hitRate), both(loadCoV), math.Ceil(b.mean(failed)))
	for _, p := range promises {
		c.verdicts.Check(p.kept(a, b), "%v, %s: %s %s, promised %s at most", before, change, p.name, by(p.metric), percent(p.share))
	}
}

func (p promise) kept(before, after sample) bool {
	base := before.mean(p.metric)
	return after.mean(p.metric) <= base+max(base*p.share, p.margin)
}
