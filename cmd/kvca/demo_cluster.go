package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvca/cmd/kvca/node"

	"github.com/prometheus/client_golang/prometheus"
)

// ownerCalls is the histogram of how long owners took to answer.
const ownerCalls = "kvca_cluster_owner_call_seconds"

// clusterLines summarizes the members and the calls between them.
func clusterLines(nodes []*node.Node) string {
	alive, refused, degraded := len(nodes), uint64(0), uint64(0)
	var calls latency
	for _, n := range nodes {
		s := n.ClusterStatus()
		alive = min(alive, node.CountLinked(s.Members))
		refused += s.Refused
		degraded += s.Degraded
		calls.add(n.Metrics(), ownerCalls)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "cluster of kvca: %d of %d nodes, each turn to a random one\n  ", alive, len(nodes))
	if calls.count > 0 {
		fmt.Fprintf(&b, "nodes asked each other %d times, p50 %.2f ms, p99 %.2f ms; ", calls.count, 1e3*calls.quantile(0.5), 1e3*calls.quantile(0.99))
	}
	fmt.Fprintf(&b, "%d times they had to choose again, %d times they got no answer\n", refused, degraded)
	return b.String()
}

// indexLine summarizes the KV index's predictions, or returns "" if it has no sources.
func indexLine(nodes []*node.Node) string {
	held := nodes[0].IndexStats()
	if held.Sources == 0 {
		return ""
	}
	predicted, reported, fallbacks := 0.0, 0.0, 0.0
	for _, n := range nodes {
		predicted += sumCounter(n.Metrics(), "kvca_index_predicted_tokens_total")
		reported += sumCounter(n.Metrics(), "kvca_index_reported_tokens_total")
		fallbacks += sumCounter(n.Metrics(), "kvca_index_fallback_total")
	}
	return fmt.Sprintf("precise index: %d blocks of %d sources; cached tokens predicted %.0f, reported %.0f; %.0f decisions without it\n",
		held.Entries, held.Sources, predicted, reported, fallbacks)
}

// splitLine counts the requests that two engines shared, or returns "" without prefill engines.
func splitLine(nodes []*node.Node, prefillEngines int) string {
	if prefillEngines == 0 {
		return ""
	}
	tried, ok := 0.0, 0.0
	for _, n := range nodes {
		tried += sumCounter(n.Metrics(), "kvca_splits_total")
		ok += sumCounter(n.Metrics(), "kvca_splits_total", "ok")
	}
	return fmt.Sprintf("split: %.0f prompts computed by %d prefill engines and handed over, %.0f failed\n", ok, prefillEngines, tried-ok)
}

// sumCounter is the sum of a counter's series that have all these label values.
func sumCounter(from prometheus.Gatherer, name string, values ...string) (sum float64) {
	families, _ := from.Gather() // show whatever was gathered
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			found := 0
			for _, label := range m.GetLabel() {
				if slices.Contains(values, label.GetValue()) {
					found++
				}
			}
			if found == len(values) {
				sum += m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// latency adds up a histogram of several registries.
type latency struct {
	buckets map[float64]uint64 // cumulative, by upper bound
	count   uint64
}

// add adds all series of a histogram.
func (l *latency) add(from prometheus.Gatherer, name string) {
	families, _ := from.Gather() // show whatever was gathered
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			h := m.GetHistogram()
			l.count += h.GetSampleCount()
			for _, b := range h.GetBucket() {
				if l.buckets == nil {
					l.buckets = make(map[float64]uint64)
				}
				l.buckets[b.GetUpperBound()] += b.GetCumulativeCount()
			}
		}
	}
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
