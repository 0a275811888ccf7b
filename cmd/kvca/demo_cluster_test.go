package main

import (
	"math"
	"strings"
	"testing"

	"kvca/bench/simtest/longtest"
	"kvca/cmd/kvca/node"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func TestQuantilesOverSeveralNodes(t *testing.T) {
	var series []*dto.Metric
	for range 2 {
		reg := prometheus.NewRegistry()
		h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "h_seconds", Buckets: []float64{1, 2, 4}})
		reg.MustRegister(h)
		for i := range 100 {
			h.Observe(float64(i) / 50) // 51 up to 1, 49 up to 2
		}
		h.Observe(100)
		families, _ := reg.Gather()
		series = append(series, families[0].GetMetric()...)
	}
	l := sumHistograms(series)
	for q, want := range map[float64]float64{0.25: 0.5, 0.5: 1, 0.9: 1.8, 1: 4} {
		if got := l.quantile(q); math.Abs(got-want) > 0.05 {
			t.Errorf("quantile %v is %v, want about %v", q, got, want)
		}
	}
	if l.count != 202 {
		t.Errorf("count %d", l.count)
	}
}

func TestDemoNodesAgreeOnTheirBackends(t *testing.T) {
	longtest.SkipIfShort(t)
	t.Parallel()
	d := demoSettings{listen: demoAny, admin: demoAny, backends: 2, precise: true}
	flags := d.nodeFlags(0, nil)
	flags["alias"] = []string{"best=sim"} // shows when the nodes have compared their settings
	first := run(t, flags)
	run(t, d.nodeFlags(1, []*node.Node{first.Node}))
	var differs string
	first.eventually(t, "compared with its peer", func() bool {
		differs = ""
		for _, m := range first.status(t).Members {
			differs += m.Differs
		}
		return strings.Contains(differs, "alias")
	})
	if want := "alias unset, here best=sim"; differs != want {
		t.Errorf("the nodes differ in %q, want only %q", differs, want)
	}
}
