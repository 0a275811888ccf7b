package proxy

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"kvca/proxy/tenant"
	"kvca/state"
)

// chooseFallback returns the model that answers in place of one without an available backend, or
// "" if the model itself is to be tried.
func (m *modelResolver) chooseFallback(model string) string {
	m.fallbackFor = ""
	if len(m.cfg.Fallbacks[model]) == 0 || m.noFallback || !m.pool.Ready() || !m.mayUse(model) || m.hasAvailableBackend(model) {
		return ""
	}
	other := m.nextFallback(model)
	if other != "" {
		m.fallbackFor = model
	}
	return other
}

// nextFallback returns the first fallback, other than the current model, that can take the request,
// or "".
func (m *modelResolver) nextFallback(current string) string {
	for _, other := range m.cfg.Fallbacks[cmp.Or(m.fallbackFor, current)] {
		if other != current && m.mayUse(other) && m.hasAvailableBackend(other) {
			return other
		}
	}
	return ""
}

// hasAvailableBackend reports whether the model has an available backend and has not failed this request.
func (m *modelResolver) hasAvailableBackend(model string) bool {
	members, _ := m.pool.Model(model)
	return !slices.Contains(m.failed, model) && slices.ContainsFunc(members, isAvailable)
}

// switchModel gives up the current model. It parses the body again for the next fallback, and books
// the request against that model's limits.
func (x *admission) switchModel() error {
	r := &x.routing
	r.models.failed = append(r.models.failed, r.parsed.Model)
	x.ticket.Close() // it refers to the old chain
	x.closeQuery()
	r.releaseChain()
	if err := x.body.restoreModel(); err != nil {
		return err
	}
	detail := r.request.Detail
	if err := x.identify(); err != nil {
		return err
	}
	r.request.Detail = detail
	x.caller.permit.Close()
	x.caller.permit, x.caller.admitted = tenant.Permit{}, false
	return x.checkLimits()
}

// fallbackFaults are the faults of Config.Fallbacks.
func (c *Config) fallbackFaults() error {
	var faults state.Faults
	for model, others := range c.Fallbacks {
		if real, alias := c.Aliases[model]; alias || model == "" {
			faults.Add("fallback of %q: want a model's own name, not an alias (of %q)", model, real)
		}
		faults.Want(len(others) != 0, "fallback of %q: names no model", model)
		for i, other := range others {
			_, alias := c.Aliases[other]
			if strings.TrimSpace(other) == "" || other == model || alias || slices.Contains(others[:i], other) {
				faults.Add("fallback of %q: %q is empty, an alias, the model itself, or named twice: want other models' own names", model, other)
			}
		}
	}
	return errors.Join(faults...)
}
