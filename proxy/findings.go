package proxy

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/finding"
	"kvca/proxy/observe"
	"kvca/proxy/timing"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/collect"
)

// Finding is one thing that is wrong with the fleet: what, where, what it costs and what to do.
type Finding = finding.Finding

// BackendFigures are what a backend has answered in the last minute, over the whole cluster.
type BackendFigures = backendstats.Figures

const (
	// diagnoseEvery is how often the peers are asked for their figures, and findings are logged.
	diagnoseEvery = 5 * time.Second
	// Large clusters ask less often: each of these bytes of reports adds a second, up to maxDiagnosePause.
	reportBytesPerSecond = 100 << 10
	maxDiagnosePause     = 20 * time.Second
)

// countForBackend adds a finished request to the figures of its backend.
func (x *admission) countForBackend(r *observe.Record) {
	answered := x.end == attempt.Whole
	reached := answered || r.Abandoned || r.Broken || r.Status == observe.StatusClientGone
	if reached && r.Decision != nil && !x.unknownSource && x.routing.request.Work != router.WorkNone {
		x.p.backendStats.CountRequest(&backendstats.Request{Record: r, Answered: answered, Empty: x.answeredEmpty, LostTokens: x.routing.lostTokens})
		x.p.countForTrial(&x.routing, r, x.ticket.Backend, x.writingSince)
	}
}

// BackendReport encodes what this node has counted of its backends in the last minute, for its peers' Diagnose.
func (p *Proxy) BackendReport() []byte { return p.backendStats.Report() }

// Diagnose keeps the backends' figures those of the whole cluster, and logs the findings, until ctx ends.
// askPeers returns each peer's BackendReport by its name, nil for one that gave none. It is nil for a node
// without peers.
func (p *Proxy) Diagnose(ctx context.Context, m *blockmap.Map, askPeers func(context.Context) map[string][]byte) {
	var log finding.Log
	for pause := diagnoseEvery; timing.Sleep(ctx, pause); {
		if askPeers != nil {
			reports, bytes := askPeers(ctx), 0
			p.backendStats.SetPeers(reports)
			for _, report := range reports {
				bytes += len(report)
			}
			pause = min(diagnoseEvery+time.Duration(bytes/reportBytesPerSecond)*time.Second, maxDiagnosePause)
		}
		p.backendStats.Forget(func(id string) bool { return p.pool.Get(id) == nil })
		p.backendStats.Trials.SetGroups(p.groupsOfModels())
		p.forgetAccounts()
		log.Write(p.services.Logger, p.currentFindings(m), time.Now())
	}
}

func (p *Proxy) currentFindings(m *blockmap.Map) []Finding {
	minute, _ := p.backendStats.LastMinute()
	return p.findings(p.pool.Status(), minute, m)
}

// findings gathers what the node knows, and diagnoses it.
func (p *Proxy) findings(backends []backend.Status, minute map[string]backendstats.Tally, m *blockmap.Map) []Finding {
	blocks := m.Stats()
	fleet := finding.Fleet{Backends: make([]finding.Backend, len(backends)), MapFull: blocks.Full, MapBytes: blocks.MaxBytes}
	fleet.EmptyGroups, fleet.UnsharedGroups = p.unmatchedGroups()
	fleet.Trials = p.trials()
	fleet.Losses = p.engineState.Losses()
	fleet.UndividedModels = p.undividedModels()
	if p.services.RefusedFiles != nil {
		fleet.RefusedFiles = p.services.RefusedFiles()
	}
	if p.services.Differences != nil {
		fleet.Node = p.config().Node
		fleet.Differences = p.services.Differences()
	}
	for i := range backends {
		fleet.Backends[i] = finding.Backend{Status: &backends[i], Minute: minute[backends[i].ID]}
	}
	for _, s := range p.modelSessions() {
		if s.Overloaded {
			fleet.Overloads = append(fleet.Overloads, finding.Overload{
				Model: s.Model, Advice: s.Advice, Recomputed: s.Recomputed, OtherPolicy: p.router.PolicyOf(s.Model) != "cost",
			})
		}
	}
	for _, c := range p.prefixChanges.list() {
		fleet.Changes = append(fleet.Changes, finding.Change{Model: c.Model, Tenant: c.Tenant, Where: c.Where})
	}
	return finding.Diagnose(&fleet)
}

func (p *Proxy) findingsCollector(m *blockmap.Map) prometheus.Collector {
	table := collect.One(func() []Finding { return p.currentFindings(m) })
	table.GaugeVec("kvca_findings", "Findings that kvca status lists, by kind, and once for each backend that they name; take the maximum over the nodes.", "kind", func(list []Finding, emit collect.Emit) {
		counts := make(map[string]float64)
		for _, f := range list {
			counts[f.Kind] += float64(max(len(f.Backends.IDs()), 1))
		}
		for _, kind := range finding.Kinds() {
			emit(kind, counts[kind])
		}
	})
	return table
}
