package collect

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Histogram adds a histogram. read returns the sum of a row's observations, and how many fell into each
// bucket: one for each upper bound, and a last one for the rest.
func (t *Table[T]) Histogram(name, help string, bounds []float64, read func(T) (buckets []uint64, sum float64)) {
	t.columns = append(t.columns, column[T]{
		desc: prometheus.NewDesc(name, help, t.names, nil), kind: dto.MetricType_HISTOGRAM, name: name, help: help,
		histogram: func(row T) *dto.Histogram {
			buckets, sum := read(row)
			return newHistogram(bounds, buckets, sum)
		},
	})
}

func newHistogram(bounds []float64, buckets []uint64, sum float64) *dto.Histogram {
	h := &dto.Histogram{SampleSum: &sum, Bucket: make([]*dto.Bucket, len(bounds))}
	var count uint64
	for i := range bounds {
		count += buckets[i]
		h.Bucket[i] = &dto.Bucket{UpperBound: &bounds[i], CumulativeCount: new(count)}
	}
	h.SampleCount = new(count + buckets[len(bounds)])
	return h
}
