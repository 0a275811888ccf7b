package router

import (
	"cmp"
	"sync"
	"sync/atomic"

	"kvca/router/internal/estimate"
)

// maxModels bounds how many models have a state of their own. Models come from
// configuration and from the engines, never from clients; adapters that come
// and go for months are why there is a bound. Those beyond it share one.
const maxModels = 4096

// model is what the router keeps per model.
type model struct {
	estimate.Model
	policy   atomic.Pointer[policy]
	survival [overwriteCauses]estimate.Mean // how often a conversation was cached in spite of each cause
	repeats  repeats
	pauses   modelPauses
	// fastest is the estimate.Slowness.Excess of its fastest backend, as float64 bits.
	fastest atomic.Uint64
	// unstreamedUntil is the time up to which unstreamed answers may be running.
	unstreamedUntil atomic.Int64
}

func newModel(p policy) *model {
	m := new(model)
	m.policy.Store(&p)
	return m
}

type models struct {
	mu        sync.RWMutex
	byName    map[string]*model
	shared    *model
	newPolicy func(name string) policy
}

func newModels(newPolicy func(string) policy) *models {
	return &models{byName: make(map[string]*model), shared: newModel(newPolicy("")), newPolicy: newPolicy}
}

func (m *models) get(name string) *model {
	m.mu.RLock()
	found := m.byName[name]
	m.mu.RUnlock()
	if found != nil {
		return found
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byName[name] == nil && len(m.byName) < maxModels {
		m.byName[name] = newModel(m.newPolicy(name))
	}
	return cmp.Or(m.byName[name], m.shared)
}

// currentPolicy is the policy that decides now.
func (m *model) currentPolicy() policy { return *m.policy.Load() }

// renewPolicies gives every model a new policy; the shared state gets that of the name "".
func (m *models) renewPolicies() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.shared.policy.Store(new(m.newPolicy("")))
	for name, one := range m.byName {
		one.policy.Store(new(m.newPolicy(name)))
	}
}

// Tokens estimates how many tokens of a model so many bytes of CBR are.
func (r *Router) Tokens(model string, bytes int64) int64 {
	return int64(float64(bytes) / r.models.get(model).BytesPerToken())
}

// prefillSpeed is in bytes of CBR a second.
func (m *model) prefillSpeed() Sourced[float64] {
	rate, learned := m.PrefillRate()
	if learned {
		return Sourced[float64]{rate, FromTraffic}
	}
	return Sourced[float64]{rate, FromDefault}
}
