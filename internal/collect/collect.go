// Package collect declares Prometheus metrics: a [Factory] those that the code updates, and a
// [Table] those that are read at each scrape.
package collect

import (
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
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

// Factory makes metrics that the code updates itself. It panics if a name is registered twice.
type Factory struct{ auto promauto.Factory }

// With returns a factory that registers its metrics with reg, unless that is nil.
func With(reg prometheus.Registerer) Factory { return Factory{promauto.With(reg)} }

// Counter makes a counter without labels.
func (f Factory) Counter(name, help string) prometheus.Counter {
	return f.auto.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
}

// CounterVec makes a counter whose series appear with their first use.
func (f Factory) CounterVec(name, help string, labels ...string) *prometheus.CounterVec {
	return f.auto.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
}

// CounterBy makes a counter with one label. The series of values start at zero, so that
// increase() sees their first event.
func (f Factory) CounterBy(name, help, label string, values ...string) *prometheus.CounterVec {
	vec := f.CounterVec(name, help, label)
	for _, value := range values {
		vec.WithLabelValues(value)
	}
	return vec
}

// Gauge makes a gauge without labels.
func (f Factory) Gauge(name, help string) prometheus.Gauge {
	return f.auto.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
}

// GaugeVec makes a gauge whose series appear with their first use.
func (f Factory) GaugeVec(name, help string, labels ...string) *prometheus.GaugeVec {
	return f.auto.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
}

// Histogram makes a histogram with those upper bounds.
func (f Factory) Histogram(name, help string, buckets []float64) prometheus.Histogram {
	return f.auto.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets})
}

// HistogramVec makes a histogram whose series appear with their first use.
func (f Factory) HistogramVec(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
	return f.auto.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets}, labels)
}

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

// Registry is a prometheus.Registry that takes whole families from the tables given to Register.
// The ordinary way allocates, hashes and sorts each series, which is most of a scrape's time with
// thousands of backends. A table's rows must differ in their labels.
type Registry struct {
	*prometheus.Registry
	tables sync.Map // of familySource
}

type familySource interface{ families() []*dto.MetricFamily }

// describeOnly lets the inner registry check a table's names without collecting it.
type describeOnly struct{ prometheus.Collector }

func (describeOnly) Collect(chan<- prometheus.Metric) {}

// NewRegistry returns an empty registry.
func NewRegistry() *Registry { return &Registry{Registry: prometheus.NewRegistry()} }

// Register implements prometheus.Registerer.
func (r *Registry) Register(c prometheus.Collector) error {
	if _, ok := c.(familySource); !ok {
		return r.Registry.Register(c)
	}
	err := r.Registry.Register(describeOnly{c})
	if err == nil {
		r.tables.Store(c, nil)
	}
	return err
}

// Unregister implements prometheus.Registerer.
func (r *Registry) Unregister(c prometheus.Collector) bool {
	r.tables.Delete(c)
	return r.Registry.Unregister(c)
}

// Gather implements prometheus.Gatherer. A table's series are in the order of its rows.
func (r *Registry) Gather() ([]*dto.MetricFamily, error) {
	all, err := r.Registry.Gather()
	for t := range r.tables.Range {
		all = append(all, t.(familySource).families()...)
	}
	slices.SortFunc(all, func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })
	return slices.DeleteFunc(all, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 }), err
}
