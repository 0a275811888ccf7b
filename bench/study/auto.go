package study

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"kvca/bench/report"
)

const autoIntro = `Is --max-active auto safe to leave on for a single tenant? The draws of the section "random" run with one seed,
with it and without a queue. The ratio is that of their mean times to the last token. A request is overdue if it waits in the queue
for longer than the default --queue-wait: the product would refuse it. A draw is below capacity if the p99 of its first tokens is within
that time without a queue. Waits in overload are longer than that default, so those rows have --queue-wait 10m.`

const defaultQueueWait = 30 * time.Second

// autoMatch is a setup with auto and without a queue.
type autoMatch struct {
	name          string
	setup         setup
	with, without sample
}

func (r *runner) playAuto(name string, s setup, queueWait time.Duration) autoMatch {
	queued := s.with(autoMaxActive)
	queued.QueueWait = queueWait
	return autoMatch{name, s, r.run(queued), r.run(s)}
}

func (m autoMatch) ratio() float64 { return m.with.mean(meanLastToken) / m.without.mean(meanLastToken) }

func autoAlone(r *runner, out *report.Writer) {
	var draws, overloads []autoMatch
	first, count := r.drawRange()
	for number := first; number < first+count; number++ {
		d := r.findLoad(drawSetup(number))
		draws = append(draws, r.playAuto(fmt.Sprintf("draw %d: %s", number, d.fleet), d.with(oneSeed), defaultQueueWait))
	}
	for _, s := range []setup{conversations.at(1.1), conversations.at(1.3), busyAgents(24).with(limit(3000)), busyAgents(40).with(limit(3000)), place{"tenants-200", "70b"}.at(1.5)} {
		overloads = append(overloads, r.playAuto(s.String(), s, 10*time.Minute))
	}
	slices.SortStableFunc(draws, func(a, b autoMatch) int { return cmp.Compare(b.ratio(), a.ratio()) })
	out.Printf("The worst of %d draws:\n\n%s\nIn overload:\n\n%s\n", count, autoTable(draws[:min(len(draws), worstDrawsShown)]), autoTable(overloads))
	r.reportOverdue(out, draws)
	out.Check(meanRatio(draws) <= 1.01, "geometric mean of the draws' ratios %.3f, promised 1.01 at most", meanRatio(draws))
	out.Goal(meanRatio(overloads), 0.9, "geometric mean in overload %.3f; at most 0.90", meanRatio(overloads))
}

// reportOverdue lists the draws in which the product would refuse requests.
func (r *runner) reportOverdue(out *report.Writer, draws []autoMatch) {
	t := &report.Table{Header: []string{"traffic", "overdue", "p99 TTFT of streams without a queue, s"}}
	belowCapacity := 0
	for _, m := range draws {
		result := m.with[0]
		if result.Overdue == 0 {
			continue
		}
		m.setup.Unstreamed = false // or a long answer would look like a long wait
		streams := r.run(m.setup)
		if streams.mean(p99TTFT) <= defaultQueueWait.Seconds() {
			belowCapacity++
		}
		t.Add(m.name, fmt.Sprintf("%d of %d", result.Overdue, result.Requests), streams.meanCell(p99TTFT))
	}
	out.Printf("The draws with overdue requests:\n\n%s\n", t)
	out.Check(belowCapacity == 0, "%d draws below capacity have overdue requests, promised none", belowCapacity)
}

func meanRatio(matches []autoMatch) float64 {
	logs := 0.0
	for _, m := range matches {
		logs += math.Log(m.ratio())
	}
	return math.Exp(logs / float64(len(matches)))
}

func autoTable(matches []autoMatch) *report.Table {
	t := &report.Table{Header: []string{"traffic", "ratio", "mean last token, s: auto, no queue", "mean TTFT, s", "p99 TTFT, s", "hit rate"}}
	for _, m := range matches {
		both := func(of metric) string { return m.with.meanCell(of) + ", " + m.without.meanCell(of) }
		t.Add(m.name, fmt.Sprintf("%.3f", m.ratio()), both(meanLastToken), both(meanTTFT), both(p99TTFT), both(hitRate))
	}
	return t
}
