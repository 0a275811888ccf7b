package usage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// coverage knows which nodes and days the logs have, and finds what they lack. There are three
// kinds of evidence:
//
//   - A node numbers its requests, so a missing number is a missing request.
//   - A line has the size of the cluster, so a day with the lines of fewer nodes may lack a node's
//     log.
//   - A day without any line is suspect, unless the numbers show that the nodes were idle. This
//     also works for logs of 0.13.0.
type coverage struct {
	Options
	limits limits
	// byName and list have the same nodes. The name is "" for all nodes that do not log theirs.
	byName map[string]*node
	list   []*node
	// nodeDays and spans count the entries of all nodes.
	nodeDays, spans int
}

// node is what the logs say about one node.
type node struct {
	name  string
	index uint32
	// requests counts the billed ones.
	requests int64
	// days has the days of the period on which the node has lines, each with the largest cluster
	// that those lines report.
	days map[day]int64
	// runs has the numbers that were read, by the start time of the node's process. They are
	// sorted, and no two spans touch.
	runs map[int64][]span
}

// span is a range of sequence numbers without a gap.
type span struct{ first, last mark }

// mark is a request's sequence number, and its time in Unix milliseconds.
type mark struct{ seq, millis int64 }

// add notes a line, even if it lies outside of the period. It returns the line's node.
func (c *coverage) add(r *request) (*node, error) {
	n := c.nodeNamed(r.node)
	if r.seq > 0 && c.spans <= c.limits.spans {
		before := n.runs[r.nodeStarted]
		after := withMark(before, mark{r.seq, r.millis})
		if len(after) != len(before) {
			n.runs[r.nodeStarted] = after
			c.spans += len(after) - len(before)
		}
	}
	if size, isKnown := n.days[r.day]; r.isInPeriod && (!isKnown || r.clusterSize > size) {
		n.days[r.day] = r.clusterSize
		if !isKnown {
			c.nodeDays++
		}
	}
	if len(c.list)+c.nodeDays > c.limits.nodeDays {
		return nil, fmt.Errorf("the logs have more than %d nodes and days of nodes: want the files of a shorter period", c.limits.nodeDays)
	}
	return n, nil
}

func (c *coverage) nodeNamed(name []byte) *node {
	n := c.byName[string(name)]
	if n == nil {
		n = &node{name: string(name), index: uint32(len(c.list)), days: make(map[day]int64), runs: make(map[int64][]span)}
		c.byName[n.name] = n
		c.list = append(c.list, n)
	}
	return n
}

// withMark adds a number to sorted spans. It changes them in place if their count stays the same.
func withMark(spans []span, m mark) []span {
	i, _ := slices.BinarySearchFunc(spans, m.seq-1, func(s span, seq int64) int { return cmp.Compare(s.last.seq, seq) })
	switch {
	case i == len(spans) || m.seq < spans[i].first.seq-1:
		return slices.Insert(spans, i, span{m, m})
	case m.seq < spans[i].first.seq:
		spans[i].first = m
	case m.seq > spans[i].last.seq && i+1 < len(spans) && spans[i+1].first.seq == m.seq+1:
		spans[i].last = spans[i+1].last
		return slices.Delete(spans, i+1, i+2)
	case m.seq > spans[i].last.seq:
		spans[i].last = m
	}
	return spans
}

// describe returns a sentence for each node that has lines in the period, and the warnings about
// gaps.
func (c *coverage) describe() (read, warnings []string) {
	clusterSizes := make(map[day]int64) // for all days with lines
	for _, name := range slices.Sorted(maps.Keys(c.byName)) {
		n := c.byName[name]
		days := slices.Sorted(maps.Keys(n.days))
		for _, d := range days {
			clusterSizes[d] = max(clusterSizes[d], n.days[d])
		}
		if len(days) > 0 {
			read = append(read, fmt.Sprintf("%s: %s on %s", n.title(), requestCount(n.requests), strings.Join(dayRanges(days), ", ")))
		}
		warnings = append(warnings, c.missingRequests(n)...)
	}
	if c.spans > c.limits.spans {
		warnings = append(warnings, fmt.Sprintf("the nodes' sequence numbers have more than %d gaps, which are not listed: "+
			"the logs are sampled by --access-log-ratio, filtered or shuffled", c.limits.spans))
	}
	return read, slices.Concat(warnings, c.missingNodes(clusterSizes), c.emptyDays(slices.Sorted(maps.Keys(clusterSizes))))
}

func (n *node) title() string {
	if n.name == "" {
		return "nodes of 0.13.0 or older, which do not log their names"
	}
	return "node " + n.name
}

// missingRequests warns of the numbers that a node's lines skip within the period.
func (c *coverage) missingRequests(n *node) []string {
	if c.spans > c.limits.spans {
		return nil
	}
	var missing int64
	var times []int64
	for run, started := range slices.Sorted(maps.Keys(n.runs)) {
		before := mark{0, started}
		for i, s := range n.runs[started] {
			from, to := min(before.millis, s.first.millis), max(before.millis, s.first.millis)
			// Without --since, the period begins wherever the node's log does.
			isBeforeLog := run == 0 && i == 0 && c.Since.IsZero()
			if gap := s.first.seq - before.seq - 1; gap > 0 && !isBeforeLog && c.overlaps(time.UnixMilli(from), time.UnixMilli(to)) {
				missing += gap
				times = append(times, from, to)
			}
			before = s.last
		}
	}
	if missing == 0 {
		return nil
	}
	format := func(millis int64) string { return time.UnixMilli(millis).In(c.Zone).Format(time.RFC3339) }
	return []string{fmt.Sprintf("the files lack %s of %s between %s and %s: a file is missing, or the log has dropped or sampled lines",
		requestCount(missing), n.title(), format(slices.Min(times)), format(slices.Max(times)))}
}

// missingNodes warns of the days on which the cluster had more nodes than the files account for. It
// can't judge a day with lines of unnamed nodes, since their number is unknown.
func (c *coverage) missingNodes(clusterSizes map[day]int64) []string {
	lacking := maps.Clone(clusterSizes)
	for _, n := range c.list {
		complete := c.completeDays(n)
		for d := range lacking {
			switch _, hasLines := n.days[d]; {
			case hasLines && n.name == "":
				lacking[d] = 0
			case hasLines || complete.contain(d):
				lacking[d]--
			}
		}
	}
	maps.DeleteFunc(lacking, func(_ day, nodes int64) bool { return nodes <= 0 })
	if len(lacking) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the files lack up to %d of the cluster's nodes on %s: add the logs of all nodes, unless the missing ones were idle",
		slices.Max(slices.Collect(maps.Values(lacking))), shortList(dayRanges(slices.Sorted(maps.Keys(lacking)))))}
}

// emptyDays warns of the past days of the period that are not among the sorted days with lines.
// Without a bound, the period ends where the lines do.
func (c *coverage) emptyDays(days []day) []string {
	if len(days) == 0 {
		return []string{"the files have no line in that time"}
	}
	first, last := days[0], days[len(days)-1]
	if !c.Since.IsZero() {
		first = dayOf(c.Since, c.Zone)
	}
	if !c.Until.IsZero() {
		last = min(dayOf(c.Until.Add(-1), c.Zone), dayOf(c.Now, c.Zone)-1)
	}
	complete := c.completeDays(c.list...)
	var empty []day
	for d := first; d <= last; d++ {
		if _, hasLines := slices.BinarySearch(days, d); !hasLines && !complete.contain(d) {
			empty = append(empty, d)
		}
	}
	if empty == nil {
		return nil
	}
	return []string{fmt.Sprintf("the files have no line on %s: add the logs of that time, unless the nodes were idle", shortList(dayRanges(empty)))}
}

// daySpans are ranges of days, each with its first and its last.
type daySpans [][2]day

func (s daySpans) contain(d day) bool {
	return slices.ContainsFunc(s, func(ends [2]day) bool { return ends[0] <= d && d <= ends[1] })
}

// completeDays returns the days that lie wholly within a span of one of the nodes. If such a day
// has no line, the node was idle.
func (c *coverage) completeDays(nodes ...*node) (list daySpans) {
	for _, n := range nodes {
		for _, spans := range n.runs {
			for _, s := range spans {
				if first, last := dayOf(time.UnixMilli(s.first.millis), c.Zone), dayOf(time.UnixMilli(s.last.millis), c.Zone); last > first+1 {
					list = append(list, [2]day{first + 1, last - 1})
				}
			}
		}
	}
	return list
}

// dayRanges joins sorted days that follow each other, as in "2030-01-01 to 2030-01-14".
func dayRanges(days []day) (ranges []string) {
	for first, last := 0, 0; first < len(days); first = last + 1 {
		for last = first; last+1 < len(days) && days[last+1] == days[last]+1; {
			last++
		}
		text := days[first].String()
		if last > first {
			text += " to " + days[last].String()
		}
		ranges = append(ranges, text)
	}
	return ranges
}
