package discovery

import (
	"maps"
	"slices"

	"kvca/proxy/backend"
)

// maxRetiredModels bounds the names that a source keeps of departed backends. The oldest go first.
const maxRetiredModels = 1024

// sourceModels remembers a source's models, so that they stay known while it has no backend for
// them. An adapter that a running engine unloads is forgotten.
type sourceModels struct {
	configured []string            // by the spec's models key
	byBackend  map[string][]string // what each backend serves
	retired    []string            // of departed backends, oldest first
	names      []string            // all of the above, or else the peers', sorted; replaced, never changed
}

func newSourceModels(s Source) sourceModels {
	if templated, ok := s.(templateSource); ok {
		return sourceModels{configured: templated.template().config.Models}
	}
	return sourceModels{}
}

// update takes the models of the source's current backends, by ID.
func (m *sourceModels) update(byBackend map[string][]string) {
	for id, names := range m.byBackend {
		if byBackend[id] == nil {
			m.retire(names)
		}
	}
	m.byBackend = byBackend
	all := make(map[string]bool)
	for _, names := range slices.AppendSeq([][]string{m.configured, m.retired}, maps.Values(byBackend)) {
		for _, name := range names {
			all[name] = true
		}
	}
	m.names = slices.Sorted(maps.Keys(all))
}

func (m *sourceModels) retire(names []string) {
	for _, name := range names[:min(len(names), maxRetiredModels)] {
		if !slices.Contains(m.retired, name) {
			m.retired = append(m.retired, name)
		}
	}
	m.retired = m.retired[max(len(m.retired)-maxRetiredModels, 0):]
}

// updateModels brings each source's models up to date, and returns the argument for OnModels. A
// source takes the names that peers remember only while it has none of its own: otherwise no rolling
// restart would forget a model. r.mu is held.
func (r *Reconciler) updateModels(pool map[string]backend.Status) map[string]bool {
	served := make([]map[string][]string, len(r.sources))
	for i := range served {
		served[i] = make(map[string][]string)
	}
	for id, b := range r.planner.managed {
		if names := pool[id].Models; len(names) > 0 {
			served[b.source][id] = names
		}
	}
	scaledToZero := make(map[string]bool)
	for i := range r.models {
		m := &r.models[i]
		inherited := m.names
		m.update(served[i])
		if len(m.names) == 0 {
			m.names = r.inheritModels(i, inherited)
		}
		for _, name := range m.names {
			scaledToZero[name] = scaledToZero[name] || len(served[i]) == 0
		}
	}
	return scaledToZero
}

// inheritModels adds to names the models that peers remember of a source. The result is sorted.
func (r *Reconciler) inheritModels(source int, names []string) []string {
	names = slices.Clone(names)
	for _, peer := range r.Peers.PeerSources(SourceKey(r.sources[source].String())) {
		names = append(names, peer.Models...)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxRetiredModels)]
}
