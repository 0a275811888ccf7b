package proxy

import (
	"fmt"
	"time"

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
func (p *Proxy) Sessions() SessionsStatus {
	s := SessionsStatus{WaitS: p.config().SessionWait.Seconds()}
	for _, m := range p.modelSessions() {
		if m.Running > 0 || m.Waiting > 0 || m.Overloaded {
			s.Models = append(s.Models, m)
		}
	}
	return s
}

func (p *Proxy) modelSessions() (list []ModelSessions) {
	for _, model := range p.pool.Models() {
		places, overload := p.turns.PlaceCounts(model), p.router.Overload(model)
		m := ModelSessions{
			Model: model, Running: places.Residents, Waiting: places.Waiters, LongestWaitS: places.LongestWait.Seconds(),
			Recomputed: overload.Recomputed,
		}
		if overload.Overloaded {
			m.Advice = p.overloadAdvice(model, overload.HoldingPays)
		}
		m.Overloaded = m.Advice != ""
		list = append(list, m)
	}
	return list
}

const (
	// cutShortMemory is for how long a turn that was served without a place explains an overload.
	cutShortMemory = 3 * time.Minute
	// Each turn that is served at the limit costs a whole prefill. The limit that is advised leaves the engines one
	// part in advisedPrefills of their time for that.
	advisedPrefills = 4
)

// overloadAdvice says what to do about a model whose prompts are computed again and again. It is empty
// while its sessions have only begun to take turns, which ends that. holdingPays is that of router.Overload.
func (p *Proxy) overloadAdvice(model string, holdingPays bool) string {
	wait, pool := p.config().SessionWait, p.pool.SlotSharing(model).Pool
	members, _ := p.pool.Model(pool)
	lastAtLimit, lastFull := p.turns.ServedWithoutPlace()
	switch policy := p.router.PolicyOf(model); {
	case time.Since(lastFull) < cutShortMemory:
		return fmt.Sprintf("turns are served at once because this node holds all that it may, %d turns or bodies of a quarter of --body-budget: raise --body-budget, or add nodes or engines", maxHeldTurns)
	case policy != "cost":
		return fmt.Sprintf("use --policy cost in place of %s, with --session-wait, or add engines", policy)
	case wait == 0 && !holdingPays: // with the flag, the places of all nodes tell
		return "add engines or cache: sessions pause for too long against the time of a prefill, so holding their turns would not raise throughput"
	case wait == 0:
		return "set --session-wait so that sessions take turns, or add engines"
	case time.Since(lastAtLimit) < cutShortMemory:
		enough := max(advisedPrefills*p.router.WaitersPrefill(pool, members), 2*wait).Round(time.Second)
		return fmt.Sprintf("a wait of %v is too short for this load, so turns are served before they have a place: raise --session-wait to %v if clients wait that long, or add engines", wait, enough)
	case !p.router.CanHold(pool, members):
		return "--session-wait holds nothing, because the size of a cache is unknown or sessions pause for long: set the backends' cache_tokens, or add engines"
	}
	return ""
}

func (p *Proxy) sessionsCollector() prometheus.Collector {
	table := collect.Rows(p.modelSessions, func(m ModelSessions) []string { return []string{m.Model} }, "model")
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
