package backend

import (
	"maps"
	"slices"
	"strings"

	"kvca/router"
)

// Model lists the backends that serve a model, whatever their standing, and says
// whether the model is known: whether a backend that is configured now serves it
// or did. The list is shared; it must not be changed.
func (p *Pool) Model(name string) (list []*router.Backend, known bool) {
	l := p.directory.readModel(name)
	if l == nil {
		return nil, false
	}
	return l.backends, true
}

// Fingerprint tells the sets of backends apart that serve a model at different nodes: equal
// sets have equal ones. It is 0 for none.
func (p *Pool) Fingerprint(model string) uint64 {
	if l := p.directory.readModel(model); l != nil {
		return l.fingerprint
	}
	return 0
}

// Adapter returns the name that KV events use for a LoRA adapter, or "" for a base model. The name
// is part of the identity of its cached blocks.
func (p *Pool) Adapter(model string) string {
	if l := p.directory.readModel(model); l == nil || !l.adapter {
		return ""
	}
	if at := strings.LastIndexByte(model, ':'); at > 0 && p.directory.readModel(model[:at]) != nil {
		return model[at+1:] // SGLang's BASE:NAME
	}
	return model
}

// All lists every backend, sorted by ID. The list is shared; it must not be changed.
func (p *Pool) All() []*router.Backend { return p.directory.read(&p.directory.all).backends }

// Of is the backend that facts belong to; nil once it has been removed.
func (p *Pool) Of(facts *router.Backend) *Backend {
	if b, ok := p.directory.owners.Load(facts); ok {
		return b.(*Backend)
	}
	return nil
}

// Get returns the backend with that ID, or nil. It takes no lock of the pool.
func (p *Pool) Get(id string) *Backend {
	all := p.All()
	if at, found := (&backendSet{sorted: all}).find(id); found {
		return p.Of(all[at])
	}
	return nil
}

// WithURL returns the first backend at that URL, in whatever spelling, or nil.
func (p *Pool) WithURL(url string) *Backend {
	address := Config{URL: url}.Address()
	for _, b := range p.Backends() {
		if b.Config().Address() == address {
			return b
		}
	}
	return nil
}

// Backends lists every backend, sorted by ID. It takes no lock of the pool.
func (p *Pool) Backends() []*Backend {
	all := p.All()
	backends := make([]*Backend, 0, len(all))
	for _, facts := range all {
		if b := p.Of(facts); b != nil { // else removed meanwhile
			backends = append(backends, b)
		}
	}
	return backends
}

// Models lists the names that backends serve now, sorted.
func (p *Pool) Models() []string {
	var names []string
	p.directory.models.Range(func(name, s any) bool {
		if len(p.directory.read(s.(*backendSet)).backends) > 0 {
			names = append(names, name.(string))
		}
		return true
	})
	slices.Sort(names)
	return names
}

// updateModels makes the models that b serves now visible to requests.
func (p *Pool) updateModels(b *Backend) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publishModels(b)
}

// publishModels is updateModels for a caller that holds p.mu. It does nothing for a
// backend that has been removed.
func (p *Pool) publishModels(b *Backend) {
	if p.backends[b.config.ID] == b {
		roles := b.modelRoles()
		p.directory.setModels(b, b.published, roles)
		changed := !maps.Equal(b.published, roles)
		b.published = roles
		if countBaseModels(roles) > 1 {
			p.hadSeveralNames.Store(true)
		}
		p.forgetSpellings()
		if changed {
			p.reportChoices()
		}
	}
}

// modelRoles has the backend's part in each model that it serves or has served.
func (b *Backend) modelRoles() map[string]modelRole {
	b.mu.Lock()
	defer b.mu.Unlock()
	roles := make(map[string]modelRole, len(b.engine.everServed))
	for name := range b.engine.everServed {
		_, served := slices.BinarySearch(b.engine.models, name)
		roles[name] = modelRole{known: true, served: served}
	}
	for _, c := range b.engine.cards {
		if role, known := roles[c.ID]; known && c.Parent != "" && c.Parent != c.ID {
			role.adapter = true
			roles[c.ID] = role
		}
	}
	return roles
}

// mayEject reports whether b's breaker may open: no model of b may have more than half
// of its backends ejected. p.mu is held.
func (p *Pool) mayEject(b *Backend) bool {
	serves := false
	for name, role := range b.published {
		if !role.served {
			continue
		}
		serves = true
		if members, _ := p.Model(name); !halfRemains(members, b.facts) {
			return false
		}
	}
	return serves || halfRemains(p.All(), b.facts)
}

// halfRemains reports whether at least half of the backends are not ejected once next is.
func halfRemains(backends []*router.Backend, next *router.Backend) bool {
	ejected := 1
	for _, b := range backends {
		if b != next && b.Standing() == router.Broken {
			ejected++
		}
	}
	return 2*ejected <= len(backends)
}
