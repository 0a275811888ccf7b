package proxy

import (
	"errors"
	"runtime"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/internal/clusterstatus"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/collect"
	"kvca/state/ledger"
)

// RegisterState registers the metrics of the build, the block map and the ledger. They are read at
// each scrape, so the core needs no metrics of its own.
func (p *Proxy) RegisterState(reg prometheus.Registerer, m *blockmap.Map, l *ledger.Ledger) error {
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "kvca_build_info", Help: "The program's version, always 1.",
		ConstLabels: prometheus.Labels{"version": p.config().Version, "go_version": runtime.Version()},
	})
	build.Set(1)

	blocks := collect.One(m.Stats)
	blocks.Gauge("kvca_block_map_blocks", "Distinct blocks in the block map.",
		func(s blockmap.Stats) float64 { return float64(s.Blocks) })
	blocks.Gauge("kvca_block_map_locations", "Locations in the block map.",
		func(s blockmap.Stats) float64 { return float64(s.Locations) })
	blocks.Gauge("kvca_block_map_tentative_locations", "Tentative locations: blocks of routed, unanswered requests.",
		func(s blockmap.Stats) float64 { return float64(s.Tentative) })
	blocks.Gauge("kvca_block_map_bytes", "Memory that the block map takes.",
		func(s blockmap.Stats) float64 { return float64(s.Bytes) })
	blocks.Gauge("kvca_block_map_max_bytes", "Memory limit of the block map.",
		func(s blockmap.Stats) float64 { return float64(s.MaxBytes) })
	blocks.Counter("kvca_block_map_expired_total", "Locations that expired or were voided.",
		func(s blockmap.Stats) float64 { return float64(s.Expired) })
	blocks.CounterVec("kvca_block_map_evicted_total", "Locations evicted, by what was full: the block map or a backend's mirror.", "reason",
		func(s blockmap.Stats, emit collect.Emit) {
			emit("bound", float64(s.Evicted))
			emit("mirror", float64(s.MirrorEvicted))
		})
	blocks.Counter("kvca_block_map_tentative_dropped_total", "Requests whose blocks were not counted tentatively for lack of room.",
		func(s blockmap.Stats) float64 { return float64(s.ExpectDropped) })

	reserved := collect.One(l.Counters)
	reserved.Gauge("kvca_reservations_held", "Unfinished requests that this node has reserved.",
		func(ledger.Counters) float64 { return float64(l.Held()) })
	reserved.Counter("kvca_reservations_granted_total", "Reservations booked by this node as the backend's owner, for its own requests and its peers'.",
		func(c ledger.Counters) float64 { return float64(c.Granted + c.ForPeers) })

	loads := collect.Rows(p.env.Pool.All, func(b *router.Backend) []string { return []string{b.ID} }, "backend")
	loads.Gauge("kvca_backend_active_requests", "Unfinished requests that all nodes have reserved on the backend, as far as this node knows.",
		func(b *router.Backend) float64 { return float64(l.Load(b.Slot).Active) })
	loads.Gauge("kvca_backend_own_requests", "Unfinished requests that this node has reserved on the backend; sum it over nodes.",
		func(b *router.Backend) float64 { return float64(l.Own(b.Slot).Active) })
	loads.Gauge("kvca_backend_novel_bytes", "Novel-block load of the backend: prefill work in bytes of CBR that is reserved and has no output yet.",
		func(b *router.Backend) float64 { return float64(l.Load(b.Slot).Novel) })
	findings := clusterstatus.FindingsCollector(func() []Finding { return p.currentFindings(m) })
	return errors.Join(reg.Register(build), reg.Register(blocks), reg.Register(reserved), reg.Register(loads), reg.Register(p.demandCollector()),
		reg.Register(clusterstatus.SessionsCollector(p.statusSources)), reg.Register(p.backendStats.Collector()), reg.Register(findings),
		reg.Register(p.backendStats.GroupCollector()), reg.Register(clusterstatus.GroupsCollector(p.statusSources)), reg.Register(p.engineStateCollector()),
		reg.Register(clusterstatus.RoomCollector(p.statusSources)), p.registerAccounts(reg))
}

func (p *Proxy) demandCollector() prometheus.Collector {
	table := collect.One(p.env.Pool.Demands)
	table.GaugeVec("kvca_model_demand_requests",
		"This node's requests for the model that wait or are being answered; at least 1 for a minute after any request, even a refused one. Scale engines by its sum over the nodes.", "model",
		func(demands map[string]int64, emit collect.Emit) {
			for model, requests := range demands {
				emit(model, float64(requests))
			}
		})
	return table
}
