package clusterstatus

import (
	"github.com/prometheus/client_golang/prometheus"

	"kvca/state/collect"
)

// SessionsStatus says whether sessions fit the caches. Its JSON form is part of /cluster/status.
type SessionsStatus struct {
	// WaitS is --session-wait in seconds.
	WaitS float64 `json:"wait_s"`
	// Models are those that have sessions with a place or waiting for one, or are overloaded.
	Models []ModelSessions `json:"models,omitempty"`
}

// ModelSessions describes the sessions of one model. Models with the same backends, such as adapters, have
// their sessions counted under one of them.
type ModelSessions struct {
	Model string `json:"model"`
	// Running sessions have a place in a cache, also between two turns. Waiting ones are held. Both are of
	// the whole cluster, and 0 without --session-wait.
	Running      int     `json:"running"`
	Waiting      int     `json:"waiting"`
	LongestWaitS float64 `json:"longest_wait_s"`
	// Recomputed is the share of this node's recently sent prompts that engines computed again, 0 to 1.
	Recomputed float64 `json:"recomputed"`
	// Overloaded says that this takes much of the fleet's time and will not end by itself, and Advice what to do then.
	Overloaded bool   `json:"overloaded"`
	Advice     string `json:"advice,omitempty"`
}

// Sessions returns the state of the models' sessions.
func (s *Sources) Sessions() SessionsStatus {
	status := SessionsStatus{WaitS: s.SessionWait.Seconds()}
	for _, m := range s.modelSessions() {
		if m.Running > 0 || m.Waiting > 0 || m.Overloaded {
			status.Models = append(status.Models, m)
		}
	}
	return status
}

func (s *Sources) modelSessions() (list []ModelSessions) {
	for _, model := range s.Pool.Models() {
		places, overload := s.Waiting.PlaceCounts(model), s.Router.Overload(model)
		m := ModelSessions{
			Model: model, Running: places.Residents, Waiting: places.Waiters, LongestWaitS: places.LongestWait.Seconds(),
			Recomputed: overload.Recomputed,
		}
		if overload.Overloaded {
			m.Advice = s.OverloadAdvice(model, overload.HoldingPays)
		}
		m.Overloaded = m.Advice != ""
		list = append(list, m)
	}
	return list
}

// SessionsCollector returns the gauges of the sessions. It calls sources at each scrape.
func SessionsCollector(sources func() *Sources) prometheus.Collector {
	rows := func() []ModelSessions { return sources().modelSessions() }
	table := collect.Rows(rows, func(m ModelSessions) []string { return []string{m.Model} }, "model")
	table.Gauge("kvca_sessions_running", "Sessions that have a place in a cache under --session-wait, in the whole cluster; take the maximum over the nodes.",
		func(m ModelSessions) float64 { return float64(m.Running) })
	table.Gauge("kvca_sessions_waiting", "Sessions whose next turn --session-wait holds, in the whole cluster; take the maximum over the nodes.",
		func(m ModelSessions) float64 { return float64(m.Waiting) })
	table.Gauge("kvca_sessions_recomputed_ratio", "Share of this node's recently sent prompts that engines computed again.",
		func(m ModelSessions) float64 { return m.Recomputed })
	table.Gauge("kvca_sessions_overloaded", "1 while the model's engines are busy computing the same sessions again and again; see --session-wait.",
		func(m ModelSessions) float64 {
			if m.Overloaded {
				return 1
			}
			return 0
		})
	return table
}
