package proxy

import (
	"context"
	"time"

	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/finding"
	"kvca/proxy/observe"
	"kvca/proxy/timing"
	"kvca/router"
	"kvca/state/blockmap"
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
func (p *Proxy) BackendReport() []byte { return p.backendStats.Report(p.statusNotes().RefusedFiles...) }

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
		p.backendStats.Trials.SetGroups(p.statusSources().GroupsOfModels())
		p.forgetAccounts()
		log.Write(p.services.Logger, p.currentFindings(m), time.Now())
	}
}

func (p *Proxy) currentFindings(m *blockmap.Map) []Finding {
	return p.statusSources().Findings(m, new(p.statusNotes()))
}
