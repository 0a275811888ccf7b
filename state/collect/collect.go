// Package collect declares Prometheus metrics: a [Factory] those that the code updates, and a
// [Table] those that are read at each scrape.
package collect

import (
	"math"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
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
	desc       *prometheus.Desc
	kind       dto.MetricType
	name, help string
	label      []string // the name of its own label, if it has one
	read       func(T, Emit)
	histogram  func(T) *dto.Histogram // in place of read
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
	t.add(dto.MetricType_GAUGE, name, help, func(row T, emit Emit) { emit("", value(row)) })
}

// Counter adds a counter.
func (t *Table[T]) Counter(name, help string, value func(T) float64) {
	t.add(dto.MetricType_COUNTER, name, help, func(row T, emit Emit) { emit("", value(row)) })
}

// GaugeVec adds a gauge with one more label.
func (t *Table[T]) GaugeVec(name, help, label string, read func(T, Emit)) {
	t.add(dto.MetricType_GAUGE, name, help, read, label)
}

// CounterVec adds a counter with one more label.
func (t *Table[T]) CounterVec(name, help, label string, read func(T, Emit)) {
	t.add(dto.MetricType_COUNTER, name, help, read, label)
}

func (t *Table[T]) add(kind dto.MetricType, name, help string, read func(T, Emit), label ...string) {
	t.columns = append(t.columns, column[T]{
		desc: prometheus.NewDesc(name, help, slices.Concat(t.names, label), nil), kind: kind, name: name, help: help, label: label, read: read,
	})
}

// Describe implements prometheus.Collector.
func (t *Table[T]) Describe(out chan<- *prometheus.Desc) {
	for _, c := range t.columns {
		out <- c.desc
	}
}

// Collect implements prometheus.Collector.
func (t *Table[T]) Collect(out chan<- prometheus.Metric) {
	for i, f := range t.families() {
		for _, m := range f.Metric {
			out <- series{t.columns[i].desc, m}
		}
	}
}

// series is a prometheus.Metric.
type series struct {
	desc *prometheus.Desc
	*dto.Metric
}

func (s series) Desc() *prometheus.Desc { return s.desc }

func (s series) Write(m *dto.Metric) error {
	m.Label, m.Gauge, m.Counter, m.Histogram = s.Label, s.Gauge, s.Counter, s.Histogram
	return nil
}

// families reads the table, and returns one family for each column. Series share their labels.
func (t *Table[T]) families() (list []*dto.MetricFamily) {
	rows := t.rows()
	labels := make([][]*dto.LabelPair, len(rows))
	for i, row := range rows {
		for k, value := range t.labels(row) {
			labels[i] = withLabel(labels[i], &t.names[k], value)
		}
	}
	for _, c := range t.columns {
		f := &dto.MetricFamily{Name: &c.name, Help: &c.help, Type: &c.kind, Metric: make([]*dto.Metric, 0, len(rows))}
		var i int
		emit := func(label string, value float64) {
			if math.IsNaN(value) {
				return
			}
			m := &dto.Metric{Label: labels[i]}
			if len(c.label) > 0 {
				m.Label = withLabel(m.Label, &c.label[0], label)
			}
			if c.kind == dto.MetricType_GAUGE {
				m.Gauge = &dto.Gauge{Value: &value}
			} else {
				m.Counter = &dto.Counter{Value: &value}
			}
			f.Metric = append(f.Metric, m)
		}
		for i = range rows {
			if c.histogram != nil {
				f.Metric = append(f.Metric, &dto.Metric{Label: labels[i], Histogram: c.histogram(rows[i])})
			} else {
				c.read(rows[i], emit)
			}
		}
		list = append(list, f)
	}
	return list
}

// withLabel returns a copy of labels with one more, sorted by name.
func withLabel(labels []*dto.LabelPair, name *string, value string) []*dto.LabelPair {
	labels = append(slices.Clip(labels), &dto.LabelPair{Name: name, Value: new(strings.ToValidUTF8(value, "?"))})
	slices.SortFunc(labels, func(a, b *dto.LabelPair) int { return strings.Compare(*a.Name, *b.Name) })
	return labels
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
