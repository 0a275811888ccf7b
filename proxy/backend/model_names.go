package backend

import (
	"maps"
	"slices"

	"kvca/proxy/internal/dialect"
)

// ListedName returns the name under which engines list the model that they would serve for name. An
// unknown name is returned as it is.
func (p *Pool) ListedName(name string) string {
	if _, known := p.Model(name); known || len(name) > maxModelBytes {
		return name
	}
	if _, known := p.Model(name + dialect.DefaultTag); known {
		return name + dialect.DefaultTag
	}
	return p.currentSpellings().ListedName(name)
}

// MainName returns the same name for all that engines list one model under. Caches and limits go by it, while rights and
// backends go by the listed name.
func (p *Pool) MainName(listed string) string {
	if !p.hadSeveralNames.Load() {
		return listed
	}
	return p.currentSpellings().MainName(listed)
}

// DefaultModel returns the model for a request that names none: the only base model, if an engine would
// serve such a request. Otherwise it returns "".
func (p *Pool) DefaultModel() string { return p.currentSpellings().Default() }

// currentSpellings builds the table at its first use after a change of models.
func (p *Pool) currentSpellings() *dialect.Spellings {
	if s := p.spellings.Load(); s != nil {
		return s
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.spellings.Load(); s != nil {
		return s
	}
	s := new(dialect.Spellings)
	dialects := make(map[*dialect.Dialect]bool)       // of the backends that serve a model
	for _, b := range slices.Backward(p.Backends()) { // the first backend wins
		for _, card := range b.servedCards() {
			dialects[b.Dialect()] = true
			s.Add(b.Dialect(), card)
		}
	}
	for _, b := range p.Backends() {
		s.AddEngine(b.listedCards())
	}
	if bases := p.BaseModels(); len(bases) == 1 {
		s.SetDefault(slices.Collect(maps.Keys(dialects)), bases[0])
	}
	p.spellings.Store(s)
	return s
}

// listedCards returns the engine's cards in its own order.
func (b *Backend) listedCards() []ModelCard {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.engine.cards)
}

// countBaseModels counts the served names that are no adapters.
func countBaseModels(roles map[string]modelRole) (n int) {
	for _, role := range roles {
		if role.served && !role.adapter {
			n++
		}
	}
	return n
}

// BaseModels is Models without adapters, unless only adapters are served.
func (p *Pool) BaseModels() []string {
	bases := slices.DeleteFunc(p.Models(), func(name string) bool { return p.Adapter(name) != "" })
	if len(bases) == 0 {
		return p.Models()
	}
	return bases
}

// forgetSpellings drops the table. The SharingTable goes too, since its users keep what they have derived from ListedName
// until that changes.
func (p *Pool) forgetSpellings() {
	p.spellings.Store(nil)
	p.directory.sharing.Store(nil)
}
