package discovery

import (
	"strings"

	"kvca/proxy/backend"
	"kvca/state"
	"kvca/state/ring"
)

// SourceKey identifies a source among nodes; see state.SourceSummary.
func SourceKey(spec string) uint64 {
	place, _, _ := strings.Cut(spec, "?")
	return ring.Key(place)
}

// Status describes the sources, in the configured order. A nil Reconciler has none.
func (r *Reconciler) Status() []state.SourceStatus {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	list := make([]state.SourceStatus, len(r.sources))
	for i := range list {
		list[i] = r.statusOf(i)
	}
	return list
}

// Listed returns the backends that the files list. A nil Reconciler has none.
func (r *Reconciler) Listed() (list []backend.Config) {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, source := range r.sources {
		if strings.HasPrefix(source.String(), "file:") {
			list = append(list, r.planner.answers[i].list...)
		}
	}
	return list
}

// statusOf describes one source. r.mu is held.
func (r *Reconciler) statusOf(source int) state.SourceStatus {
	a := &r.planner.answers[source]
	s := state.SourceStatus{
		Source: r.sources[source].String(), State: state.SourceStarting,
		Backends: len(a.list), BorrowedFrom: a.lender, Models: r.models[source].names,
	}
	if a.answered {
		s.State = state.SourceOK
	}
	measured, ok := r.sources[source].(measuredSource)
	if !ok {
		return s
	}
	_, s.LastAnswer = measured.health()
	if p := measured.currentProblem(); p != nil {
		s.State = p.state
		s.Error = p.text
	}
	return s
}

// logCounts logs each source whose count has changed, and warns when none has a backend.
func (r *Reconciler) logCounts() {
	total := 0
	var states []string
	for _, s := range r.Status() {
		total += s.Backends
		states = append(states, s.Source+" ("+string(s.State)+")")
		last, logged := r.loggedCounts[s.Source]
		if !s.LastAnswer.IsZero() && (!logged || last != s.Backends) {
			r.loggedCounts[s.Source] = s.Backends
			r.log.Info("discovery source answered", "source", s.Source, "backends", s.Backends, "last_answer", s.LastAnswer)
		}
	}
	empty := total == 0 && r.Ready()
	if empty && !r.warnedEmpty {
		r.log.Warn("no discovery source lists a backend: unless the engines are scaled to zero, check the sources with kvca status", "sources", strings.Join(states, ", "))
	}
	r.warnedEmpty = empty
}
