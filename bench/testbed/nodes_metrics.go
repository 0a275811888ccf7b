package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// SumMetric adds up a metric over the nodes, and over its series that have all the labels, which
// are given as name and value in turns. A metric without a series counts as 0.
func SumMetric(ctx context.Context, list []*Node, name string, labels ...string) (sum float64, err error) {
	for _, n := range list {
		text, err := n.get(ctx, "/metrics")
		if err != nil {
			return 0, err
		}
		parser := expfmt.NewTextParser(model.LegacyValidation)
		families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
		if err != nil {
			return 0, fmt.Errorf("read metrics: %w", err)
		}
		samples, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, slices.Collect(maps.Values(families))...)
		if err != nil {
			return 0, fmt.Errorf("read metrics: %w", err)
		}
		for _, s := range samples {
			matches := string(s.Metric[model.MetricNameLabel]) == name
			for pair := range slices.Chunk(labels, 2) {
				matches = matches && string(s.Metric[model.LabelName(pair[0])]) == pair[1]
			}
			if matches {
				sum += float64(s.Value)
			}
		}
	}
	return sum, nil
}

// Handles are the resources that a node could leak.
type Handles struct{ Goroutines, Descriptors int }

// Handles counts a node's. The query itself briefly costs the node some of each.
func (n *Node) Handles(ctx context.Context) (h Handles, err error) {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID))
	if err != nil {
		return h, fmt.Errorf("count descriptors: %w", err)
	}
	h.Descriptors = len(open)
	profile, err := n.get(ctx, "/debug/pprof/goroutine?debug=1")
	if err != nil {
		return h, err
	}
	if _, err := fmt.Sscanf(string(profile), "goroutine profile: total %d", &h.Goroutines); err != nil {
		return h, fmt.Errorf("read goroutine profile: %w", err)
	}
	return h, nil
}

// leakTolerance is the tolerated growth of each kind of handle, for a probe or scrape in flight.
const leakTolerance = 12

// AwaitHandles waits until idle connections have closed and the node has no more handles than
// before. It returns the last count.
func (n *Node) AwaitHandles(ctx context.Context, before Handles) (after Handles, err error) {
	_, err = Await(ctx, SettleTime, func(context.Context) (err error) {
		after, err = n.Handles(ctx)
		if after.Goroutines > before.Goroutines+leakTolerance || after.Descriptors > before.Descriptors+leakTolerance {
			return errors.New("handles have leaked")
		}
		return err
	})
	return after, err
}
