package router

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"
)

// Bytes of CBR per token until a model's answers have taught better: English
// text in a byte-pair vocabulary of 100,000 and more.
const initialBytesPerToken = 4.0

// maxModels bounds how many models have a state of their own. Models come from
// configuration and from the engines, never from clients; adapters that come
// and go for months are why there is a bound. Those beyond it share one.
const maxModels = 4096

// model is what the router keeps per model.
type model struct {
	policy   atomic.Pointer[policy]
	ratio    atomic.Uint64 // float64 bits: bytes of CBR per token
	prefill  prefillRates
	step     stepTime
	loading  loading
	survival [overwriteCauses]survival
	repeats  repeats

	outputTokens          movingMean
	agentTurns, chatTurns movingMean // see continuations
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
	return int64(float64(bytes) / r.models.get(model).bytesPerToken())
}

func (m *model) bytesPerToken() float64 {
	if bits := m.ratio.Load(); bits != 0 {
		return math.Float64frombits(bits)
	}
	return initialBytesPerToken
}

// learnRatio moves the ratio by a sixteenth of the way towards one prompt's,
// the first prompt sets it. Prompts under 64 tokens are mostly template.
func (m *model) learnRatio(bytes, tokens int64) {
	if tokens < 64 || bytes <= 0 {
		return
	}
	seen := min(max(float64(bytes)/float64(tokens), 0.25), 64)
	for {
		old := m.ratio.Load()
		next := seen
		if old != 0 {
			was := math.Float64frombits(old)
			next = was + (seen-was)/16
		}
		if m.ratio.CompareAndSwap(old, math.Float64bits(next)) {
			return
		}
	}
}
