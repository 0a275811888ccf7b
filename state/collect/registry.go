package collect

import (
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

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
