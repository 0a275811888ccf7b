// Package collect makes Prometheus collectors that read their values at each scrape.
package collect

import (
	"math"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// Table is a prometheus.Collector. A scrape reads its rows once, and each metric has a series for
// each row. Add all metrics before registering it.
type Table[T any] struct {
	rows    func() []T
	labels  func(T) []string
	names   []string
	columns []column[T]
}

type column[T any] struct {
	desc   *prometheus.Desc
	kind   prometheus.ValueType
	vector bool // it has a label of its own
	read   func(T, Emit)
}

// Emit takes one value of a metric that has a label of its own.
type Emit func(label string, value float64)

// Rows makes a table. labels returns a row's values for the label names.
func Rows[T any](rows func() []T, labels func(T) []string, names ...string) *Table[T] {
	return &Table[T]{rows: rows, labels: labels, names: names}
}

// One makes a table of one row without labels.
func One[T any](row func() T) *Table[T] {
	return Rows(func() []T { return []T{row()} }, func(T) []string { return nil })
}

// Gauge adds a gauge.
func (t *Table[T]) Gauge(name, help string, value func(T) float64) {
	t.add(prometheus.GaugeValue, name, help, func(row T, emit Emit) { emit("", value(row)) })
}

// Counter adds a counter.
func (t *Table[T]) Counter(name, help string, value func(T) float64) {
	t.add(prometheus.CounterValue, name, help, func(row T, emit Emit) { emit("", value(row)) })
}

// GaugeVec adds a gauge with one more label.
func (t *Table[T]) GaugeVec(name, help, label string, read func(T, Emit)) {
	t.add(prometheus.GaugeValue, name, help, read, label)
}

// CounterVec adds a counter with one more label.
func (t *Table[T]) CounterVec(name, help, label string, read func(T, Emit)) {
	t.add(prometheus.CounterValue, name, help, read, label)
}

func (t *Table[T]) add(kind prometheus.ValueType, name, help string, read func(T, Emit), label ...string) {
	t.columns = append(t.columns, column[T]{prometheus.NewDesc(name, help, slices.Concat(t.names, label), nil), kind, len(label) > 0, read})
}

// Describe implements prometheus.Collector.
func (t *Table[T]) Describe(out chan<- *prometheus.Desc) {
	for _, c := range t.columns {
		out <- c.desc
	}
}

// Collect implements prometheus.Collector.
func (t *Table[T]) Collect(out chan<- prometheus.Metric) {
	for _, row := range t.rows() {
		shared := slices.Clip(t.labels(row))
		for _, c := range t.columns {
			c.read(row, func(label string, value float64) {
				labels := shared
				if c.vector {
					labels = append(labels, label)
				}
				if !math.IsNaN(value) {
					out <- prometheus.MustNewConstMetric(c.desc, c.kind, value, labels...)
				}
			})
		}
	}
}

// Bool is 1 for true and 0 for false.
func Bool(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// If returns the value if it is known, and otherwise NaN, which leaves the series out.
func If(known bool, value float64) float64 {
	if known {
		return value
	}
	return math.NaN()
}
