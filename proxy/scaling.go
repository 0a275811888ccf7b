package proxy

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

// beginDemand counts the request for autoscalers, until it is closed. A request that a
// fallback model answers also counts for its own model, which would otherwise stay at zero.
func (x *admission) beginDemand() {
	x.demands[0] = x.p.pool.BeginDemand(x.routing.parsed.Model)
	if asked := x.routing.models.fallbackFor; asked != "" {
		x.demands[1] = x.p.pool.BeginDemand(asked)
	}
}

// endDemand ends what beginDemand has begun.
func (x *admission) endDemand() {
	for _, d := range x.demands {
		d.End()
	}
	clear(x.demands[:])
}

func (p *Proxy) demandCollector() prometheus.Collector {
	table := collect.One(p.pool.Demands)
	table.GaugeVec("kvca_model_demand_requests",
		"This node's requests for the model that wait or are being answered; at least 1 for a minute after any request, even a refused one. Scale engines by its sum over the nodes.", "model",
		func(demands map[string]int64, emit collect.Emit) {
			for model, requests := range demands {
				emit(model, float64(requests))
			}
		})
	return table
}
