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
	caller *caller
	ollama bool // a name may lack its default tag

	fallbackFor string   // the model that was asked for, if another serves the request
	failed      []string // models whose backends have all failed this request
	noFallback  bool     // the request continues a stored response
}

// resolveModel returns the model for a name, which may be empty, and the rules of its CBR. An
// unknown model is a 404 before anything else in the body is checked.
func (m *modelResolver) resolveModel(name string) (model string, rules *cbr.Rules, err error) {
	if name == "" {
		if name, err = m.onlyModel(); err != nil {
			return "", nil, err
		}
	}
	if m.ollama {
		name = m.withDefaultTag(name)
	}
	name = cmp.Or(m.chooseFallback(m.cfg.resolveAlias(name)), name)
	model = m.cfg.resolveAlias(name)
	if _, known := m.pool.Model(model); !known {
		return "", nil, m.unknownModelError(name)
	}
	if !m.caller.mayUse(model) {
		return "", nil, modelNotAllowed(name)
	}
	return model, cmp.Or(m.cfg.Rules[model], m.cfg.Rules[""]), nil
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

// onlyModel returns the model for a request that names none, if only one is served.
func (m *modelResolver) onlyModel() (string, error) {
	models := m.pool.Models()
	if len(models) == 0 {
		models = m.pool.ScaledToZero()
	}
	if len(models) == 1 && m.caller.mayUse(models[0]) {
		return models[0], nil
	}
	models = slices.DeleteFunc(models, func(name string) bool { return !m.caller.mayUse(name) })
	if len(models) == 0 {
		return "", noModels(m.pool.All())
	}
	return "", apierror.BadRequest("missing_model", fmt.Sprintf("The request names no model, and there are several here: set \"model\" to one of %s.", strings.Join(models[:min(len(models), 20)], ", ")), "model")
}

// visibleNames are the names that the client may use, aliases included, sorted.
func (m *modelResolver) visibleNames() []string {
	names := append(m.pool.Models(), m.pool.ScaledToZero()...)
	for alias, model := range m.cfg.Aliases {
		if _, known := m.pool.Model(model); known {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !m.caller.mayUse(m.cfg.resolveAlias(name)) })
}

// resolveAlias is the name that backends know a model by.
func (c *activeConfig) resolveAlias(name string) string { return cmp.Or(c.Aliases[name], name) }

// otherNames are further names of a model, sorted: its aliases, and that without Ollama's
// default tag.
func (c *activeConfig) otherNames(model string) []string {
	var names []string
	if short, tagged := strings.CutSuffix(model, defaultTag); tagged {
		names = append(names, short)
	}
	for alias, of := range c.Aliases {
		if of == model {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	return names
}
