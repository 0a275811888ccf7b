package prompt

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/setup"
	"kvca/state/cbr"
)

// ModelResolver turns the name that a client uses into the model that serves the request. It
// applies aliases, the tenant's rights and fallback models.
type ModelResolver struct {
	pool   *backend.Pool
	cfg    *setup.ActiveConfig
	call   *intake.Call
	caller *intake.Caller
	barred Barred

	fallbackFor string // the model that was asked for, if another serves the request
	noFallback  bool   // no other model can serve the request, as for a stored response
}

// NewModelResolver returns the resolver of a call that has had no attempt.
func NewModelResolver(c *intake.Call) *ModelResolver {
	return &ModelResolver{pool: c.Env.Pool, cfg: c.Config, call: c, caller: &c.Caller}
}

// resolveModel returns the model for a name, which may be empty, and the rules of its CBR. An
// unknown model is a 404 before anything else in the body is checked.
func (m *ModelResolver) resolveModel(name string) (model string, rules *cbr.Rules, err error) {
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
	return model, cmp.Or(m.cfg.Rules[model], m.cfg.Rules[m.pool.MainName(model)], m.cfg.Rules[""]), nil
}

// findModel is ListedName, after the model lists have been read again if no backend serves the name. A
// request that a fallback model can serve does not wait for them.
func (m *ModelResolver) findModel(name string) string {
	m.pool.AwaitReplacement(m.call.Client.Request.Context(), m.ListedName(name))
	model := m.ListedName(name)
	if m.isServed(model) || !m.mayUse(model) {
		return model
	}
	if m.chooseFallback(model) != "" {
		m.pool.RefreshModels()
		return model
	}
	m.pool.SearchModel(name, func() bool { return m.isServed(m.ListedName(name)) })
	return m.ListedName(name)
}

func (m *ModelResolver) isServed(model string) bool {
	backends, _ := m.pool.Model(model)
	return len(backends) > 0
}

// ListedName is the name under which backends list the model of a client's name or alias.
func (m *ModelResolver) ListedName(name string) string {
	return m.pool.ListedName(m.cfg.ResolveAlias(name))
}

// mayUse reports whether the tenant's list has the model, in any spelling that its engines take.
func (m *ModelResolver) mayUse(model string) bool { return m.call.Env.Allows(m.caller.Tenant, model) }

// modelFilter returns mayUse for many models: it reads the tenant's list once.
func (m *ModelResolver) modelFilter() (mayUse func(model string) bool) {
	t := m.caller.Tenant
	if !m.caller.HasModelList() {
		return func(string) bool { return true }
	}
	listed := make(map[string]bool, len(t.Models))
	for _, name := range t.Models {
		listed[m.pool.ListedName(name)] = true
	}
	return func(model string) bool { return listed[model] || t.Allows(model) }
}

// unknownModelError is the error for a model that no backend has listed.
func (m *ModelResolver) unknownModelError(name string) error {
	if !m.pool.Ready() {
		return apierror.Unavailable("starting", "The gateway is still asking its backends which models they serve. Try again shortly.")
	}
	known := m.VisibleNames()
	if len(known) == 0 || len(m.pool.Models()) == 0 { // a restart while the engines are down must not turn 503 into 404
		return noModels(m.pool.All())
	}
	err := apierror.UnknownModel(name, known)
	if m.cfg.Aliases[name] != "" {
		err.Message = fmt.Sprintf("The name %q is an alias of a model that no backend serves. Ask the gateway's operator to correct the alias.", name)
	}
	return err
}

// onlyModel returns the model for a request that names none, if only one is served. Adapters don't count.
func (m *ModelResolver) onlyModel() (string, error) {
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

// VisibleNames are the names that the client may use, aliases included, sorted.
func (m *ModelResolver) VisibleNames() []string {
	names := append(m.pool.Models(), m.pool.ScaledToZero()...)
	for alias := range m.cfg.Aliases {
		if _, known := m.pool.Model(m.ListedName(alias)); known {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	mayUse := m.modelFilter()
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !mayUse(m.ListedName(name)) })
}

// limitedNames are the names of a model under which the tenant has limits, sorted.
func (m *ModelResolver) limitedNames(model string) (names []string) {
	for name := range m.caller.Tenant.PerModel {
		if m.ListedName(name) == model {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// VisibleCards are the models' cards; an alias has the card of its model with the alias
// for a name and the model for a root.
func (m *ModelResolver) VisibleCards() []backend.ModelCard {
	cards := m.pool.ModelCards()
	cards = append(cards, m.pool.ScaledToZeroCards()...)
	mayUse := m.modelFilter()
	cards = slices.DeleteFunc(cards, func(c backend.ModelCard) bool { return !mayUse(c.ID) })
	own := len(cards)
	for alias := range m.cfg.Aliases {
		model := m.ListedName(alias)
		if i := slices.IndexFunc(cards[:own], func(c backend.ModelCard) bool { return c.ID == model }); i >= 0 {
			card := cards[i]
			card.ID, card.Root = alias, model
			cards = append(cards, card)
		}
	}
	return cards
}
