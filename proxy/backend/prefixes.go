package backend

import (
	"slices"
	"strings"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
)

// An entry of Config.Models that ends in * is a prefix, for adapters that an engine loads at their
// first request. Say two backends have acme-*, and a client asks for acme-sql, which no engine
// lists. That request is routed and counted under the name acme-*, so a client's made-up names
// create no state and no metrics. Once an engine has served or listed acme-sql, it is an on-demand
// model, and both backends serve it under its own name.

// IsPrefix reports whether an entry of Config.Models is a prefix.
func IsPrefix(entry string) bool { return strings.HasSuffix(entry, "*") }

func matchesPrefix(entries []string, name string) bool {
	return slices.ContainsFunc(entries, func(entry string) bool {
		return IsPrefix(entry) && strings.HasPrefix(name, entry[:len(entry)-1])
	})
}

func (b *Backend) configuredModels() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.config.Models
}

// IsConfiguredFor reports whether Config.Models has a name, or a prefix of it.
func (b *Backend) IsConfiguredFor(name string) bool {
	entries := b.configuredModels()
	return slices.Contains(entries, name) || matchesPrefix(entries, name)
}

// PrefixOf returns the longest known prefix that covers an unknown name, with its *, or "".
func (p *Pool) PrefixOf(name string) string {
	if _, known := p.Model(name); known || len(name) > maxModelBytes {
		return ""
	}
	for end := len(name); end >= 0; end-- {
		if _, known := p.Model(name[:end] + "*"); known {
			return name[:end] + "*"
		}
	}
	return ""
}

// AddOnDemandModels makes all backends with a matching prefix serve names that an engine has served
// or listed. It reports false if there is no capacity for them: the pool keeps maxModels such
// names.
func (p *Pool) AddOnDemandModels(names ...string) bool {
	p.mu.Lock()
	before := p.onDemandModels()
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(before, names))))
	isChanged := len(all) > len(before) && len(all) <= maxModels
	if isChanged {
		p.onDemand.Store(&all)
		for _, b := range p.backends {
			if slices.ContainsFunc(b.configuredModels(), IsPrefix) && b.updateNames() {
				p.publishModels(b)
			}
		}
	}
	p.mu.Unlock()
	if isChanged {
		p.config.OnChange()
	}
	return len(all) <= maxModels
}

func (p *Pool) onDemandModels() []string {
	if names := p.onDemand.Load(); names != nil {
		return *names
	}
	return nil
}

// shareOnDemandAdapters passes the listed adapters that match one of b's prefixes to
// AddOnDemandModels.
func (b *Backend) shareOnDemandAdapters(cards []dialect.ModelCard) {
	entries := b.configuredModels()
	adapters := slices.DeleteFunc(slices.Clone(cards), func(c dialect.ModelCard) bool {
		return !reported.IsAdapter(c) || !matchesPrefix(entries, c.ID)
	})
	if len(adapters) > 0 {
		b.pool.AddOnDemandModels(reported.CardNames(adapters)...)
	}
}

// updateNames sets the names that the backend serves, and reports whether they have changed. Those
// are the configured names and what their prefixes cover, or else all that the engine lists.
func (b *Backend) updateNames() (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	entries := b.config.Models
	listed := reported.CardNames(b.Reported().Models.Cards())
	if len(entries) == 0 {
		return b.setModels(listed)
	}
	if !slices.ContainsFunc(entries, IsPrefix) {
		return b.setModels(entries)
	}
	onDemand := slices.DeleteFunc(slices.Concat(entries, listed, b.pool.onDemandModels()), func(name string) bool {
		return !matchesPrefix(entries, name) || !IsPrefix(name) && slices.Contains(entries, name)
	})
	return b.setModels(slices.Concat(entries, onDemand), onDemand...)
}
