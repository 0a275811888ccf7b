package backend

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/router/fleet"
	"kvca/state/ring"
)

// directory lists the backends, and which of them serve a model. Readers get sorted lists that
// never change, mostly without a lock.
//
// A change edits the directory's own list in place and drops the readers' copy of it; the next
// reader makes a new copy. So adding n backends costs n edits, and copies only if there are reads
// in between.
type directory struct {
	mu     sync.Mutex // guards the sets; no other lock is taken while it is held
	all    backendSet
	owners sync.Map // *fleet.Backend to its *Backend
	models sync.Map // model name to its *backendSet

	sourceModels atomic.Pointer[map[string]bool] // see Pool.SetSourceModels
	sharing      atomic.Pointer[SharingTable]    // by model; nil after a change of models
}

// backendSet holds the backends of one model, or all. A model that no backend serves now but one
// has served is known, with an empty list.
type backendSet struct {
	sorted      []*fleet.Backend // by ID
	fingerprint uint64           // identifies the set: see Pool.Fingerprint
	// known counts the backends that serve the model or have served it, plus 1 if service discovery
	// lists the model.
	known    int
	adapters int // backends that say the model is an adapter

	copied atomic.Pointer[backendList] // what readers get; nil after a change
	demand Demand
}

// backendList is a backendSet as readers see it. It is never changed.
type backendList struct {
	backends    []*fleet.Backend
	fingerprint uint64
	adapter     bool
}

// modelRole is one backend's relation to a model name. The zero value means that the backend has
// never served the model.
type modelRole struct{ known, served, adapter bool }

// read returns the set's current list.
func (d *directory) read(s *backendSet) *backendList {
	if l := s.copied.Load(); l != nil {
		return l
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := s.copied.Load(); l != nil {
		return l
	}
	l := &backendList{backends: slices.Clone(s.sorted), fingerprint: s.fingerprint, adapter: s.adapters > 0}
	s.copied.Store(l)
	return l
}

// readModel returns the list of a model, nil where the model is unknown.
func (d *directory) readModel(name string) *backendList {
	if s, ok := d.models.Load(name); ok {
		return d.read(s.(*backendSet))
	}
	return nil
}

// add inserts a backend that serves no model yet.
func (d *directory) add(b *Backend) {
	d.owners.Store(b.facts, b)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all.insert(b.facts)
	d.all.copied.Store(nil)
}

// remove removes a backend whose models have been removed before.
func (d *directory) remove(b *Backend) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all.remove(b.facts)
	d.all.copied.Store(nil)
	d.owners.Delete(b.facts)
}

// setModels replaces what is known of b's models, by name. Only the sets of models whose
// role has changed are touched.
func (d *directory) setModels(b *Backend, before, after map[string]modelRole) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, role := range after {
		if role != before[name] {
			d.setRole(b.facts, name, before[name], role)
		}
	}
	for name, role := range before {
		if _, stays := after[name]; !stays {
			d.setRole(b.facts, name, role, modelRole{})
		}
	}
}

// setRole changes b's role for one model. d.mu is held.
func (d *directory) setRole(b *fleet.Backend, name string, before, after modelRole) {
	found, _ := d.models.LoadOrStore(name, new(backendSet))
	s := found.(*backendSet)
	s.known += count(after.known) - count(before.known)
	s.adapters += count(after.adapter) - count(before.adapter)
	switch {
	case after.served && !before.served:
		s.insert(b)
	case before.served && !after.served:
		s.remove(b)
	}
	s.copied.Store(nil)
	d.sharing.Store(nil)
	if s.known == 0 {
		d.models.Delete(name)
	}
}

func count(on bool) int {
	if on {
		return 1
	}
	return 0
}

// find returns the position of the ID in the set, or where it would be.
func (s *backendSet) find(id string) (at int, found bool) {
	return slices.BinarySearchFunc(s.sorted, id, func(b *fleet.Backend, id string) int { return strings.Compare(b.ID, id) })
}

func (s *backendSet) insert(b *fleet.Backend) {
	if at, found := s.find(b.ID); !found {
		s.sorted = slices.Insert(s.sorted, at, b)
		s.fingerprint ^= ring.Key(b.ID)
	}
}

func (s *backendSet) remove(b *fleet.Backend) {
	if at, found := s.find(b.ID); found {
		s.sorted = slices.Delete(s.sorted, at, at+1)
		s.fingerprint ^= ring.Key(b.ID)
	}
}

// Model lists the backends that serve a model, whatever their standing, and says whether the model
// is known. A model is known if a current backend serves it or has served it, or if service
// discovery lists it. The list is shared; it must not be changed.
func (p *Pool) Model(name string) (list []*fleet.Backend, known bool) {
	l := p.directory.readModel(name)
	if l == nil {
		return nil, false
	}
	return l.backends, true
}

// Fingerprint identifies the set of backends that serve a model, so that nodes can compare their
// sets. Equal sets have equal fingerprints. It is 0 for an empty set.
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
func (p *Pool) All() []*fleet.Backend { return p.directory.read(&p.directory.all).backends }

// Of is the backend that facts belong to; nil once it has been removed.
func (p *Pool) Of(facts *fleet.Backend) *Backend {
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
		if b := p.Of(facts); b != nil { // else it has been removed
			backends = append(backends, b)
		}
	}
	return backends
}

// Models lists the names that backends serve now, sorted. It leaves out prefixes.
func (p *Pool) Models() []string {
	var names []string
	p.directory.models.Range(func(name, s any) bool {
		if len(p.directory.read(s.(*backendSet)).backends) > 0 && !IsPrefix(name.(string)) {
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
	p.publishModels(b)
	p.mu.Unlock()
	p.config.OnChange()
}

// publishModels is updateModels for a caller that holds p.mu. It does nothing for a
// backend that has been removed.
func (p *Pool) publishModels(b *Backend) {
	if p.backends[b.config.ID] == b {
		models := &b.Reported().Models
		roles := modelRoles(models)
		p.directory.setModels(b, b.published, roles)
		changed := !maps.Equal(b.published, roles)
		b.published = roles
		hasSeveralNames := countBaseModels(roles) > 1
		if hasSeveralNames {
			p.hadSeveralNames.Store(true)
		}
		b.facts.SetSeveralModels(hasSeveralNames && listsSeveralWeights(models.Cards()))
		p.forgetSpellings()
		if changed {
			p.reportChoices()
		}
	}
}

// modelRoles returns a backend's role for each model that it serves or has served.
func modelRoles(models *reported.Models) map[string]modelRole {
	roles := make(map[string]modelRole, len(models.Names()))
	for name := range models.EverServed() {
		roles[name] = modelRole{known: true, served: models.Serves(name), adapter: models.IsUnloaded(name)}
	}
	for _, c := range models.Cards() {
		if role, known := roles[c.ID]; known && reported.IsAdapter(c) {
			role.adapter = true
			roles[c.ID] = role
		}
	}
	return roles
}

// mayEject reports whether b's circuit breaker may open: no model of b may have more than half of
// its backends ejected. p.mu is held.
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

// halfRemains reports whether at least half of the backends remain in service if next is ejected.
func halfRemains(backends []*fleet.Backend, next *fleet.Backend) bool {
	ejected := 1
	for _, b := range backends {
		if b != next && b.Standing() == fleet.Broken {
			ejected++
		}
	}
	return 2*ejected <= len(backends)
}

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

// MainName returns the same name for all names under which engines list one model. Caches and
// limits use it, while permissions and backends use the listed name.
func (p *Pool) MainName(listed string) string {
	if !p.hadSeveralNames.Load() {
		return listed
	}
	return p.currentSpellings().MainName(listed)
}

// DefaultModel returns the model for a request that specifies none: the only base model, if an
// engine would serve such a request. Otherwise it returns "".
func (p *Pool) DefaultModel() string { return p.currentSpellings().Default() }

// currentSpellings builds the table at its first use after a change of models. The table maps the
// names that engines accept, such as aliases, to those that they list, and knows which listed names
// are one model.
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
		for _, card := range b.Reported().Models.ServedCards() {
			dialects[b.Dialect()] = true
			s.Add(b.Dialect(), card)
		}
	}
	for _, b := range p.Backends() {
		s.AddEngine(b.Reported().Models.Cards())
	}
	if bases := p.BaseModels(); len(bases) == 1 {
		s.SetDefault(slices.Collect(maps.Keys(dialects)), bases[0])
	}
	p.spellings.Store(s)
	return s
}

// countBaseModels counts the served names that are not adapters.
func countBaseModels(roles map[string]modelRole) (n int) {
	for _, role := range roles {
		if role.served && !role.adapter {
			n++
		}
	}
	return n
}

// listsSeveralWeights reports whether an engine's base models are different models, and not only
// names for one model.
func listsSeveralWeights(cards []dialect.ModelCard) bool {
	bases := slices.DeleteFunc(slices.Clone(cards), reported.IsAdapter)
	return slices.ContainsFunc(bases, func(c dialect.ModelCard) bool { return c.ID != bases[0].ID && !namesOneModel(c, bases[0]) })
}

// BaseModels is Models without adapters, unless only adapters are served.
func (p *Pool) BaseModels() []string {
	bases := slices.DeleteFunc(p.Models(), func(name string) bool { return p.Adapter(name) != "" })
	if len(bases) == 0 {
		return p.Models()
	}
	return bases
}

// forgetSpellings drops the table. The SharingTable goes too, since its users keep what they have
// derived from ListedName until that changes.
func (p *Pool) forgetSpellings() {
	p.spellings.Store(nil)
	p.directory.sharing.Store(nil)
}

// CanRoute reports whether the available backends can generate a response for some model. While no
// model is known, it judges all backends together.
func (p *Pool) CanRoute() bool {
	models := p.Models()
	if len(models) == 0 {
		return canAnswer(p.All())
	}
	return slices.ContainsFunc(models, func(model string) bool {
		list, _ := p.Model(model)
		return canAnswer(list)
	})
}

// UnpairedModels returns the models that have available backends, all of which need a partner and
// have none. They are sorted.
func (p *Pool) UnpairedModels() []string {
	if !p.MayHaveRoles() {
		return nil
	}
	return slices.DeleteFunc(p.Models(), func(model string) bool {
		list, _ := p.Model(model)
		return canAnswer(list) || !slices.ContainsFunc(list, isAvailable)
	})
}

func isAvailable(b *fleet.Backend) bool { return b.Standing() == fleet.Available }

// canAnswer reports whether an available backend works alone, or two of them make a pair.
func canAnswer(list []*fleet.Backend) bool {
	type half struct {
		group    string
		prefills bool
	}
	seen := make(map[half]bool)
	for _, b := range list {
		if !isAvailable(b) {
			continue
		}
		role, transfer := b.Role()
		prefills := role == fleet.RolePrefill
		if !transfer.Required || seen[half{transfer.Group, !prefills}] {
			return true
		}
		seen[half{transfer.Group, prefills}] = true
	}
	return false
}

// ObserveChoices sets a function that is called after each change of which backends a request may
// go to: of their health, models, roles or groups, or of the requests that avoid them. It is called
// under locks, so it must neither block nor call the pool.
func (p *Pool) ObserveChoices(observe func()) { p.onChoices.Store(&observe) }

func (p *Pool) reportChoices() {
	if observe := p.onChoices.Load(); observe != nil {
		(*observe)()
	}
}

// reportEndOfAvoidance calls reportChoices once an entry of the avoid list has expired. Each entry
// has one such timer.
func (p *Pool) reportEndOfAvoidance(b *fleet.Backend, s Scope) {
	p.avoided.mu.Lock()
	left := time.Until(p.avoided.entries[s][b].until)
	p.avoided.mu.Unlock()
	if left > 0 {
		time.AfterFunc(left, func() { p.reportEndOfAvoidance(b, s) })
	} else {
		p.reportChoices()
	}
}

// SetSourceModels replaces the models that service discovery keeps known without a backend. A value
// is true if the model's source is scaled to zero. The caller must not change the map afterwards.
func (p *Pool) SetSourceModels(models map[string]bool) {
	defer p.reportChoices()
	d := &p.directory
	d.mu.Lock()
	defer d.mu.Unlock()
	before := p.sourceModels()
	for name := range models {
		if _, had := before[name]; !had {
			d.setRole(nil, name, modelRole{}, modelRole{known: true})
		}
	}
	for name := range before {
		if _, stays := models[name]; !stays {
			d.setRole(nil, name, modelRole{known: true}, modelRole{})
		}
	}
	d.sourceModels.Store(&models)
}

func (p *Pool) sourceModels() map[string]bool {
	if models := p.directory.sourceModels.Load(); models != nil {
		return *models
	}
	return nil
}

// HasSource reports whether service discovery may add further backends for the model.
func (p *Pool) HasSource(model string) bool {
	_, has := p.sourceModels()[model]
	return has
}

// ScaledToZero lists the models that no backend serves and whose source is empty, sorted.
func (p *Pool) ScaledToZero() []string {
	var names []string
	for name, empty := range p.sourceModels() {
		backends, _ := p.Model(name)
		if empty && len(backends) == 0 && !IsPrefix(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// ScaledToZeroCards has a card with only the name for each model of ScaledToZero, so that clients
// which choose from /v1/models can ask for it.
func (p *Pool) ScaledToZeroCards() []dialect.ModelCard {
	var cards []dialect.ModelCard
	for _, name := range p.ScaledToZero() {
		cards = append(cards, dialect.ModelCard{ID: name, Object: "model", OwnedBy: ownerUnknown})
	}
	return cards
}
