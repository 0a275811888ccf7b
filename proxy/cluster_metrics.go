package proxy

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state"
	"kvca/state/collect"
)

// RegisterCluster registers what the cluster knows of each backend.
func (p *Proxy) RegisterCluster(reg prometheus.Registerer, c Cluster) error {
	type row struct {
		id, health string
		cluster    *state.ClusterStatus
	}
	t := collect.Rows(func() (rows []row) {
		status := c.Status()
		for _, facts := range p.env.Pool.All() {
			if b := p.env.Pool.Of(facts); b != nil { // else removed meanwhile
				rows = append(rows, row{facts.ID, b.Health(), &status})
			}
		}
		return rows
	}, func(r row) []string { return []string{r.id} }, "backend")
	t.Gauge("kvca_backend_owned", "1 where this node owns the backend: over all nodes the sum is 1.",
		func(r row) float64 { return collect.Bool(r.cluster.Owner(r.id) == p.config().Node) })
	t.Gauge("kvca_backend_generation", "The backend's generation in the cluster: how often any node found its cache to be lost.",
		func(r row) float64 { return float64(r.cluster.Generation(r.id)) })
	t.Gauge("kvca_backend_health_differs", "Peers that see another health of the backend than this node does.",
		func(r row) (n float64) {
			for _, seen := range r.cluster.Health[r.id] {
				n += collect.Bool(seen != r.health)
			}
			return n
		})
	return reg.Register(t)
}
