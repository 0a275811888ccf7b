package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"kvca/cmd/kvca/node"
)

// ownerCalls is the histogram of how long owners took to respond.
const ownerCalls = "kvca_cluster_owner_call_seconds"

// clusterLines summarizes the members and the calls between them.
func clusterLines(nodes []*node.Node) string {
	alive, refused, degraded := len(nodes), uint64(0), uint64(0)
	calls := sumHistograms(seriesOf(nodes, ownerCalls))
	for _, n := range nodes {
		s := n.ClusterStatus()
		alive = min(alive, node.CountLinked(s.Members))
		refused += s.Refused
		degraded += s.Degraded
	}
	var b strings.Builder
	fmt.Fprintf(&b, "cluster of kvca: %d of %d nodes, each turn to a random one\n  ", alive, len(nodes))
	if calls.count > 0 {
		fmt.Fprintf(&b, "nodes asked each other %d times, p50 %.2f ms, p99 %.2f ms; ", calls.count, 1e3*calls.quantile(0.5), 1e3*calls.quantile(0.99))
	}
	fmt.Fprintf(&b, "%d times they had to choose again, %d times they got no response\n", refused, degraded)
	return b.String()
}

// indexLine summarizes the KV index's predictions, or returns "" if it has no sources.
func indexLine(nodes []*node.Node) string {
	held := nodes[0].IndexStats()
	if held.Sources == 0 {
		return ""
	}
	predicted := sumCounter(nodes, "kvca_index_predicted_tokens_total", "")
	reported := sumCounter(nodes, "kvca_index_reported_tokens_total", "")
	fallbacks := sumCounter(nodes, "kvca_index_fallback_total", "")
	return fmt.Sprintf("precise index: %d blocks of %d event streams; cached tokens predicted %.0f, reported %.0f; %.0f decisions without it\n",
		held.Entries, held.Sources, predicted, reported, fallbacks)
}

// splitLine counts the requests that two engines shared, or returns "" without prefill engines.
func splitLine(nodes []*node.Node, prefillEngines int) string {
	if prefillEngines == 0 {
		return ""
	}
	tried, ok := sumCounter(nodes, "kvca_splits_total", ""), sumCounter(nodes, "kvca_splits_total", "ok")
	return fmt.Sprintf("split: %.0f prompts computed by %d prefill engines and handed over, %.0f failed\n", ok, prefillEngines, tried-ok)
}

// seriesOf returns a metric's series at all nodes.
func seriesOf(nodes []*node.Node, name string) (all []*dto.Metric) {
	for _, n := range nodes {
		families, _ := n.Metrics().Gather() // show whatever was gathered
		for _, f := range families {
			if f.GetName() == name {
				all = append(all, f.GetMetric()...)
			}
		}
	}
	return all
}

// sumCounter sums a counter over all nodes: the series with that label value, or all for "".
func sumCounter(nodes []*node.Node, name, value string) (sum float64) {
	for _, m := range seriesOf(nodes, name) {
		if value == "" || slices.ContainsFunc(m.GetLabel(), func(l *dto.LabelPair) bool { return l.GetValue() == value }) {
			sum += m.GetCounter().GetValue()
		}
	}
	return sum
}

// latency adds up a histogram of several registries.
type latency struct {
	buckets map[float64]uint64 // cumulative, by upper bound
	count   uint64
}

// sumHistograms adds up series of a histogram.
func sumHistograms(series []*dto.Metric) latency {
	l := latency{buckets: make(map[float64]uint64)}
	for _, m := range series {
		l.count += m.GetHistogram().GetSampleCount()
		for _, b := range m.GetHistogram().GetBucket() {
			l.buckets[b.GetUpperBound()] += b.GetCumulativeCount()
		}
	}
	return l
}

// quantile interpolates the q-quantile, capped at the last bucket's bound.
func (l *latency) quantile(q float64) float64 {
	rank, lower, below := q*float64(l.count), 0.0, uint64(0)
	for _, bound := range slices.Sorted(maps.Keys(l.buckets)) {
		if n := l.buckets[bound]; float64(n) >= rank && n > below {
			return lower + (bound-lower)*(rank-float64(below))/float64(n-below)
		}
		lower, below = bound, l.buckets[bound]
	}
	return lower
}
