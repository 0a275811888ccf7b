package proxy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/state/cbr"
)

// modelResolver turns the name that a client uses into the model that serves the request. It
// applies aliases, the tenant's rights and fallback models.
type modelResolver struct {
	pool   *backend.Pool
	cfg    *activeConfig
	call   *call
	caller *caller
	barred barred

	fallbackFor string // the model that was asked for, if another serves the request
	noFallback  bool   // no other model can serve the request, as for a stored response
}

// newModelResolver returns the resolver of a call that has had no attempt.
func newModelResolver(c *call) *modelResolver {
	return &modelResolver{pool: c.env.Pool, cfg: c.cfg, call: c, caller: &c.caller}
}

// resolveModel returns the model for a name, which may be empty, and the rules of its CBR. An
// unknown model is a 404 before anything else in the body is checked.
func (m *modelResolver) resolveModel(name string) (model string, rules *cbr.Rules, err error) {
	if name == "" {
		if name, err = m.onlyModel(); err != nil {
			return "", nil, err
		}
	}
	model = m.findModel(name)
	m.fallbackFor = ""
	if other := m.chooseFallback(model); other != "" {
		m.fallbackFor = model
		model = other
	}
	if _, known := m.pool.Model(model); !known {
		return "", nil, m.unknownModelError(name)
	}
	if !m.mayUse(model) {
		return "", nil, modelNotAllowed(name)
	}
	return model, cmp.Or(m.cfg.Rules[model], m.cfg.Rules[""]), nil
}

// findModel is listedName, after the model lists have been read again if no backend serves the name. A
// request that a fallback model can serve does not wait for them.
func (m *modelResolver) findModel(name string) string {
	m.pool.AwaitReplacement(m.call.client.r.Context(), m.listedName(name))
	model := m.listedName(name)
	if m.isServed(model) || !m.mayUse(model) {
		return model
	}
	if m.chooseFallback(model) != "" {
		m.pool.RefreshModels()
		return model
	}
	m.pool.SearchModel(name, func() bool { return m.isServed(m.listedName(name)) })
	return m.listedName(name)
}

func (m *modelResolver) isServed(model string) bool {
	backends, _ := m.pool.Model(model)
	return len(backends) > 0
}

// listedName is the name under which backends list the model of a client's name or alias.
func (m *modelResolver) listedName(name string) string {
	return m.pool.ListedName(m.cfg.resolveAlias(name))
}

// mayUse reports whether the tenant's list has the model, in any spelling that its engines take.
func (m *modelResolver) mayUse(model string) bool { return m.call.env.allows(m.caller.tenant, model) }

// modelFilter returns mayUse for many models: it reads the tenant's list once.
func (m *modelResolver) modelFilter() (mayUse func(model string) bool) {
	t := m.caller.tenant
	if !m.caller.hasModelList() {
		return func(string) bool { return true }
	}
	listed := make(map[string]bool, len(t.Models))
	for _, name := range t.Models {
		listed[m.pool.ListedName(name)] = true
	}
	return func(model string) bool { return listed[model] || t.Allows(model) }
}

// unknownModelError is the error for a model that no backend has listed.
func (m *modelResolver) unknownModelError(name string) error {
	if !m.pool.Ready() {
		return apierror.Unavailable("starting", "The gateway is still asking its backends which models they serve. Try again shortly.")
	}
	known := m.visibleNames()
	if len(known) == 0 || len(m.pool.Models()) == 0 { // a restart while the engines are down must not turn 503 into 404
		return noModels(m.pool.All())
	}
	return apierror.UnknownModel(name, known)
}

// onlyModel returns the model for a request that names none, if only one is served. Adapters don't count.
func (m *modelResolver) onlyModel() (string, error) {
	models := m.pool.BaseModels()
	if len(models) == 0 {
		models = m.pool.ScaledToZero()
	}
	if len(models) == 1 && m.mayUse(models[0]) {
		return models[0], nil
	}
	mayUse := m.modelFilter()
	models = slices.DeleteFunc(models, func(name string) bool { return !mayUse(name) })
	if len(models) == 0 {
		return "", noModels(m.pool.All())
	}
	return "", apierror.BadRequest("missing_model", fmt.Sprintf("The request names no model, and there are several here: set \"model\" to one of %s.", strings.Join(models[:min(len(models), 20)], ", ")), "model")
}

// visibleNames are the names that the client may use, aliases included, sorted.
func (m *modelResolver) visibleNames() []string {
	names := append(m.pool.Models(), m.pool.ScaledToZero()...)
	for alias := range m.cfg.Aliases {
		if _, known := m.pool.Model(m.listedName(alias)); known {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	mayUse := m.modelFilter()
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !mayUse(m.listedName(name)) })
}

// limitedNames are the names of a model under which the tenant has limits, sorted.
func (m *modelResolver) limitedNames(model string) (names []string) {
	for name := range m.caller.tenant.PerModel {
		if m.listedName(name) == model {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// visibleCards are the models' cards; an alias has the card of its model with the alias
// for a name and the model for a root.
func (m *modelResolver) visibleCards() []backend.ModelCard {
	cards := m.pool.ModelCards()
	cards = append(cards, m.pool.ScaledToZeroCards()...)
	mayUse := m.modelFilter()
	cards = slices.DeleteFunc(cards, func(c backend.ModelCard) bool { return !mayUse(c.ID) })
	own := len(cards)
	for alias := range m.cfg.Aliases {
		model := m.listedName(alias)
		if i := slices.IndexFunc(cards[:own], func(c backend.ModelCard) bool { return c.ID == model }); i >= 0 {
			card := cards[i]
			card.ID, card.Root = alias, model
			cards = append(cards, card)
		}
	}
	return cards
}
