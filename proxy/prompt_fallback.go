package proxy

import (
	"cmp"
	"slices"

	"kvca/router"
)

// barred is what a request can't use, whichever model serves it. The zero value bars nothing.
type barred struct {
	// models have failed the request at all of their backends.
	models []string
	// backends gave the request no answer, and may still work on it.
	backends []*router.Backend
	// isRetry bars the backends that lack the request's path, even if all backends do.
	isRetry bool
}

// isBarred reports whether the request can't use b with any model.
func (m *modelResolver) isBarred(b *router.Backend) bool {
	return m.call.outOfReach != nil && m.call.outOfReach(b) || slices.Contains(m.barred.backends, b)
}

// withoutPath returns the backends that lack the request's path. For a first attempt it returns nil if none of members has the
// path, so that the client gets an engine's own refusal.
func (m *modelResolver) withoutPath(members []*router.Backend) []*router.Backend {
	lacking := m.pool.BackendsWithoutPath(m.call.client.endpoint.path)
	hasPath := func(b *router.Backend) bool { return !m.isBarred(b) && !slices.Contains(lacking, b) }
	if len(lacking) == 0 || !m.barred.isRetry && !slices.ContainsFunc(members, hasPath) {
		return nil
	}
	return lacking
}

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
	client := m.call.clientName()
	return m.canServeWithout(model, func(b *router.Backend) bool { return m.pool.FailsClient(b, client) })
}

// canServeWithout is canServe without some backends. An engine that takes only legs needs a partner.
func (m *modelResolver) canServeWithout(model string, without func(*router.Backend) bool) bool {
	if slices.Contains(m.barred.models, model) {
		return false
	}
	members, _ := m.pool.Model(model)
	lacking := m.withoutPath(members)
	members = m.cfg.shares().Serving(members)
	usable := func(b *router.Backend) bool {
		return isAvailable(b) && !m.isBarred(b) && !slices.Contains(lacking, b) && !without(b)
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
func (p *modelPrompt) askedModel() string { return cmp.Or(p.models.fallbackFor, p.parsed.Model) }

// maySwitchModel is false for a request that only its current model can serve.
func (p *modelPrompt) maySwitchModel() bool {
	return !p.models.noFallback && p.request.Pin == nil && p.parsed.PreviousResponseID == ""
}

// usableFallbacks lists the fallback models that the request may use, whatever their backends' state.
func (p *modelPrompt) usableFallbacks() []string {
	all := p.models.cfg.Fallbacks[p.askedModel()]
	if len(all) == 0 || !p.maySwitchModel() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(model string) bool { return !p.models.mayUse(model) })
}

// fallbackFor is the model that the client has asked for if this prompt is for another one, and else "".
func (p *modelPrompt) fallbackFor() string { return p.models.fallbackFor }

// resolverWithout returns a copy of the prompt's resolver that knows what the request's attempts have barred so far.
func (p *modelPrompt) resolverWithout(bar barred) *modelResolver {
	m := p.models
	m.barred = bar
	return &m
}

// hasOtherModel reports whether a model other than the prompt's can serve the request: a fallback, or the model that was asked for.
func (p *modelPrompt) hasOtherModel(bar barred) bool {
	return p.otherModelFits(p.resolverWithout(bar).canServe)
}

// hasBetterModel reports whether another model can serve the request, and the prompt's model can't or keeps failing.
func (p *modelPrompt) hasBetterModel(bar barred) bool {
	m, current := p.resolverWithout(bar), p.parsed.Model
	return p.otherModelFits(m.canServe) && !m.canServe(current) || p.otherModelFits(m.servesWell) && !m.servesWell(current)
}

// otherModelFits reports whether the request may switch to a model that fits.
func (p *modelPrompt) otherModelFits(fits func(model string) bool) bool {
	m, asked := &p.models, p.askedModel()
	if !p.maySwitchModel() {
		return false
	}
	return m.fallbackFor != "" && fits(asked) || m.firstFallback(asked, p.parsed.Model, fits) != ""
}
