package clusterstatus

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/proxy/backend"
	"kvca/proxy/internal/backendstats"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/crash"
	"kvca/proxy/internal/finding"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/collect"
)

// Notes are what the request path and the node have noted for the findings. See finding.Fleet for each.
type Notes struct {
	Node          string
	Suspects      []crash.Suspect
	Losses        []control.Loss
	PrefixChanges []PrefixChange
	Settings      finding.SettingsReport
	Differences   map[string][]string
	Lag           backendstats.Lag
}

// Findings returns what is wrong with caches, engines and settings.
func (s *Sources) Findings(m *blockmap.Map, notes *Notes) []finding.Finding {
	minute, _ := s.Stats.LastMinute()
	return s.diagnose(s.Pool.Status(), minute, m, notes)
}

func (s *Sources) diagnose(backends []backend.Status, minute map[string]backendstats.Tally, m *blockmap.Map, notes *Notes) []finding.Finding {
	blocks := m.Stats()
	fleet := finding.Fleet{
		Backends: make([]finding.Backend, len(backends)), MapFull: blocks.Full, MapBytes: blocks.MaxBytes, IsSalted: s.Roster.IsSalted,
		Trials: s.trials(), UndividedModels: s.undividedModels(), Suspects: notes.Suspects, RefusedByPeers: s.Stats.RefusedByPeers(),
		Node: notes.Node, Losses: notes.Losses, Settings: notes.Settings, Differences: notes.Differences, Lags: s.Stats.Lags(notes.Node, notes.Lag),
		TimeLimit: s.Stats.TimeLimits.Find(time.Now()),
		Paces:     s.paces(s.Accounts.SamplePaces()), IsAuto: s.MaxActive == router.AutoMaxActive,
	}
	fleet.EmptyGroups, fleet.UnsharedGroups = s.unmatchedGroups()
	for i := range backends {
		fleet.Backends[i] = finding.Backend{Status: &backends[i], Minute: minute[backends[i].ID]}
	}
	for _, model := range s.modelSessions() {
		if model.Overloaded {
			fleet.Overloads = append(fleet.Overloads, finding.Overload{
				Model: model.Model, Advice: model.Advice, Recomputed: model.Recomputed, OtherPolicy: s.Router.PolicyOf(model.Model) != "cost",
			})
		}
	}
	for _, c := range notes.PrefixChanges {
		fleet.Changes = append(fleet.Changes, finding.Change{Model: c.Model, Tenant: c.Tenant, Where: c.Where, Cause: c.Cause, LostTokens: c.LostTokens})
	}
	fleet.UnfairQueues = s.unfairQueues(fleet.Backends)
	return finding.Diagnose(&fleet)
}

// FindingsCollector returns the gauge of the findings. It calls findings at each scrape.
func FindingsCollector(findings func() []finding.Finding) prometheus.Collector {
	table := collect.One(findings)
	table.GaugeVec("kvca_findings", "Findings that kvca status lists, by kind, and once for each backend that they name; take the maximum over the nodes.", "kind", func(list []finding.Finding, emit collect.Emit) {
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
