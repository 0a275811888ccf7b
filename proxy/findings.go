package proxy

import (
	"context"
	"sync"
	"time"

	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/finding"
	"kvca/proxy/internal/trial"
	"kvca/proxy/tenant"
	"kvca/proxy/timing"
	"kvca/state/blockmap"
)

// TrialResult is how a group has done since the shares were set, over the whole cluster.
type TrialResult = trial.Result

// Finding is one thing that is wrong with the fleet: what, where, what it costs and what to do.
type Finding = finding.Finding

// SettingsReport is what a node tells the findings about its settings.
type SettingsReport = finding.SettingsReport

// FileRefusal says why a file's changes are not in force.
type FileRefusal = backendstats.FileRefusal

// BackendFigures are what a backend has answered in the last minute, over the whole cluster.
type BackendFigures = backendstats.Figures

const (
	// diagnoseEvery is how often the peers are asked for their figures, and findings are logged.
	diagnoseEvery = 5 * time.Second
	// Large clusters ask less often: each of these bytes of reports adds a second, up to maxDiagnosePause.
	reportBytesPerSecond = 100 << 10
	maxDiagnosePause     = 20 * time.Second
)

// BackendReport encodes what this node has counted of its backends in the last minute, for its peers' Diagnose.
func (p *Proxy) BackendReport() []byte {
	notes := p.statusNotes()
	return p.backendStats.Report(notes.Settings.Refusals, notes.Lag)
}

// Diagnose keeps the backends' figures those of the whole cluster, and logs the findings, until ctx ends.
// askPeers returns each peer's BackendReport by its name, nil for one that gave none. It is nil for a node
// without peers.
func (p *Proxy) Diagnose(ctx context.Context, m *blockmap.Map, askPeers func(context.Context) map[string][]byte) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { p.watchTimers(ctx) })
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
		p.backendStats.Forget(func(id string) bool { return p.env.Pool.Get(id) == nil })
		p.backendStats.Trials.SetGroups(p.statusSources().GroupsOfModels())
		p.forgetAccounts()
		log.Write(p.env.Logger, p.currentFindings(m), time.Now())
	}
}

// watchTimers measures how late this node's timers are, until ctx ends. They are late when the node lacks CPU.
func (p *Proxy) watchTimers(ctx context.Context) {
	const every = 500 * time.Millisecond
	for due := time.Now().Add(every); timing.Sleep(ctx, every); due = time.Now().Add(every) {
		p.timerLag.Add(due, time.Now())
	}
}

// lag returns the zero value while this node keeps up.
func (p *Proxy) lag() backendstats.Lag {
	l := backendstats.Lag{Timers: p.timerLag.Lasting(time.Now())}
	for _, q := range []*tenant.Queue{p.env.Queue, p.env.SessionQueue} {
		if q != nil {
			l.Queue = max(l.Queue, q.Lag())
		}
	}
	return l
}

func (p *Proxy) currentFindings(m *blockmap.Map) []Finding {
	return p.statusSources().Findings(m, new(p.statusNotes()))
}
