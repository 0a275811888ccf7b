package fleet

import (
	"cmp"
	"sync"
)

// maxModels bounds how many models have a value of their own. Models come from
// configuration and from the engines, never from clients; adapters that come
// and go for months are why there is a bound.
const maxModels = 4096

// ByModel has one value for each model's name. It is safe for concurrent use.
type ByModel[T any] struct {
	newValue func(model string) *T
	shared   *T

	mu     sync.RWMutex
	byName map[string]*T
}

// NewByModel returns a table that calls newValue at a model's first use. The models beyond 4,096 share one value, made for the name "".
func NewByModel[T any](newValue func(model string) *T) *ByModel[T] {
	return &ByModel[T]{newValue: newValue, shared: newValue(""), byName: make(map[string]*T)}
}

// Get returns the value of a model.
func (m *ByModel[T]) Get(model string) *T {
	m.mu.RLock()
	found := m.byName[model]
	m.mu.RUnlock()
	if found != nil {
		return found
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byName[model] == nil && len(m.byName) < maxModels {
		m.byName[model] = m.newValue(model)
	}
	return cmp.Or(m.byName[model], m.shared)
}
