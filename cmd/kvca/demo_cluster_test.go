package main

import (
	"math"
	"testing"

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
