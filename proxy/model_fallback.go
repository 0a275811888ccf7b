package proxy

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"kvca/router"
	"kvca/state"
)

// chooseFallback returns the model that answers in place of one that can't serve the request, or "" if
// the model itself is to be tried.
func (m *modelResolver) chooseFallback(model string) string {
	if len(m.cfg.Fallbacks[model]) == 0 || m.noFallback || !m.pool.Ready() || !m.mayUse(model) || m.servesWell(model) {
		return ""
	}
	if other := m.firstFallback(model, model, m.servesWell); other != "" || m.canServe(model) {
		return other
	}
	return m.firstFallback(model, model, m.canServe)
}

// firstFallback returns the first fallback of a model, other than except, that the request may use and
// that fits, or "".
func (m *modelResolver) firstFallback(model, except string, fits func(model string) bool) string {
	for _, other := range m.cfg.Fallbacks[model] {
		if other != except && m.mayUse(other) && fits(other) {
			return other
		}
	}
	return ""
}

// canServe reports whether the model has eligible backends with a share that can answer, and has not failed
// this request.
func (m *modelResolver) canServe(model string) bool {
	return m.canServeWithout(model, func(*router.Backend) bool { return false })
}

// servesWell is canServe without the backends that keep failing this client's requests.
func (m *modelResolver) servesWell(model string) bool {
	client := m.client.name(m.caller)
	return m.canServeWithout(model, func(b *router.Backend) bool { return m.pool.FailsClient(b, client) })
}

// canServeWithout is canServe without some backends. An engine that takes only legs needs a partner.
func (m *modelResolver) canServeWithout(model string, without func(*router.Backend) bool) bool {
	if slices.Contains(m.failed, model) {
		return false
	}
	members, _ := m.pool.Model(model)
	lacking := m.withoutPath(members)
	members = m.cfg.shares().Serving(members)
	usable := func(b *router.Backend) bool {
		return isAvailable(b) && !m.excluded.excludes(b) && !slices.Contains(lacking, b) && !without(b)
	}
	return slices.ContainsFunc(members, func(b *router.Backend) bool {
		role, transfer := b.Role()
		isPartner := func(other *router.Backend) bool {
			otherRole, otherTransfer := other.Role()
			return otherRole != role && otherTransfer == transfer && usable(other)
		}
		return usable(b) && (!transfer.Required || slices.ContainsFunc(members, isPartner))
	})
}

// askedModel is the model that the client has named, whichever one serves it.
func (r *routing) askedModel() string { return cmp.Or(r.models.fallbackFor, r.parsed.Model) }

// maySwitchModel is false for a request that only its current model can serve.
func (r *routing) maySwitchModel() bool {
	return !r.models.noFallback && r.request.Pin == nil && r.parsed.PreviousResponseID == ""
}

// usableFallbacks lists the fallback models that the request may use, whatever their backends' state.
func (r *routing) usableFallbacks() []string {
	all := r.models.cfg.Fallbacks[r.askedModel()]
	if len(all) == 0 || !r.maySwitchModel() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(model string) bool { return !r.models.mayUse(model) })
}

// hasOtherModel reports whether a model other than the current one can serve the request: a fallback,
// or the model that was asked for.
func (r *routing) hasOtherModel() bool { return r.otherModelFits(r.models.canServe) }

// otherModelFits reports whether the request may switch to a model that fits.
func (r *routing) otherModelFits(fits func(model string) bool) bool {
	m, asked := &r.models, r.askedModel()
	if !r.maySwitchModel() {
		return false
	}
	return m.fallbackFor != "" && fits(asked) || m.firstFallback(asked, r.parsed.Model, fits) != ""
}

// hasBetterModel reports whether another model can serve the request, and the current one can't or keeps
// failing.
func (r *routing) hasBetterModel() bool {
	m, current := &r.models, r.parsed.Model
	return r.hasOtherModel() && (!m.canServe(current) || r.hasTriedAll()) || r.otherModelFits(m.servesWell) && !m.servesWell(current)
}

// hasTriedAll reports whether a retry has no eligible backend left in its model, or no pair where it needs one.
func (r *routing) hasTriedAll() bool {
	q := &r.request
	wasTried := func(b *router.Backend) bool { return slices.Contains(q.Tried, b) }
	return len(q.Tried) > 0 && (q.BestEligibility(r.backends) != router.Eligible || !r.models.canServeWithout(r.parsed.Model, wasTried))
}

// servingModel names the model that an answer is from.
type servingModel struct {
	name        string
	fallbackFor string // "" if it is the model that was asked for
}

func (r *routing) servingModel() servingModel {
	return servingModel{r.parsed.Model, r.models.fallbackFor}
}

// reportModel makes headers, metrics and the record name an earlier model, whose answer the client
// gets after all. No attempt may follow.
func (r *routing) reportModel(m servingModel) {
	r.parsed.Model = m.name
	r.models.fallbackFor = m.fallbackFor
}

// switchModel gives back what the request holds of its model, parses the body again for the model that
// can serve it at this moment, and books the request against that model's limits.
func (x *admission) switchModel() error {
	r := &x.routing
	if r.hasTriedAll() {
		r.models.failed = append(r.models.failed, r.parsed.Model)
	}
	x.release(modelReleases)
	x.caller.admitted = false
	if err := x.body.restoreModel(); err != nil {
		return err
	}
	parsedAt, before := r.parsedAt, r.parsed.Model
	if err := x.identify(); err != nil {
		return err
	}
	r.releaseParser()
	r.parsedAt = parsedAt
	if r.parsed.Model == before && r.hasBetterModel() { // it names no model, and would else switch for ever
		r.models.noFallback = true
	}
	x.beginDemand()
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
