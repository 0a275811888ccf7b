package prompt

import (
	"cmp"
	"slices"

	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
)

// Barred is what a request can't use, whichever model serves it. The zero value bars nothing.
type Barred struct {
	// Models have failed the request at all of their backends.
	Models []string
	// Backends gave the request no response, and may still work on it.
	Backends []*fleet.Backend
	// IsRetry bars the backends that lack the request's path, even if all backends do.
	IsRetry bool
}

// isBarred reports whether the request can't use b with any model.
func (m *ModelResolver) isBarred(b *fleet.Backend) bool {
	return m.call.OutOfReach != nil && m.call.OutOfReach(b) || slices.Contains(m.barred.Backends, b)
}

// WithoutPath returns the backends that lack the request's path. For a first attempt it returns nil
// if the other backends can't serve the request, so that the client gets an engine's own rejection.
func (m *ModelResolver) WithoutPath(members []*fleet.Backend) []*fleet.Backend {
	lacking := m.pool.BackendsWithoutPath(m.call.Client.Endpoint.Path)
	hasPath := func(b *fleet.Backend) bool { return !m.isBarred(b) && !slices.Contains(lacking, b) }
	if len(lacking) == 0 || !m.barred.IsRetry && !canAnswer(members, hasPath) {
		return nil
	}
	return lacking
}

// chooseFallback returns the model that serves in place of one that can't serve the request, or ""
// if the model itself is to be tried. A model serves well if it has backends in service that don't
// keep failing this client. The order of preference is: the model itself if it serves well, a
// fallback that serves well, the model itself if it can serve at all, and a fallback that can.
func (m *ModelResolver) chooseFallback(model string) string {
	if len(m.cfg.Fallbacks[model]) == 0 || m.noFallback || !m.pool.Ready() || !m.mayUse(model) || m.servesWell(model) {
		return ""
	}
	if other := m.firstFallback(model, model, m.servesWell); other != "" || m.canServe(model) {
		return other
	}
	return m.firstFallback(model, model, m.canServe)
}

// firstFallback returns the first fallback of a model, other than except, that the request may use
// and that fits, or "".
func (m *ModelResolver) firstFallback(model, except string, fits func(model string) bool) string {
	for _, other := range m.cfg.Fallbacks[model] {
		if other != except && m.mayFallBack(model, other) && fits(other) && m.hasContextFor(other) {
			return other
		}
	}
	return ""
}

// mayFallBack reports whether the request may go from a model to that fallback, whatever the state
// of its backends.
func (m *ModelResolver) mayFallBack(model, other string) bool {
	return m.mayUse(other) && (!m.usesTokenIDs() || m.cfg.HaveSameVocabulary(model, other))
}

// usesTokenIDs reports whether the request or its response has token IDs.
func (m *ModelResolver) usesTokenIDs() bool {
	return m.needs.hasTokenIDs || m.call.Client.Endpoint.Tokenizes
}

// hasContextFor reports whether a fallback can serve without its backends that are too short for
// the prompt.
func (m *ModelResolver) hasContextFor(model string) bool {
	return m.CanServeWithout(model, func(b *fleet.Backend) bool { return m.isTooShort(b, model) })
}

// mayFit reports whether a fallback has a backend that is not too short for the prompt, or has none
// to judge by.
func (m *ModelResolver) mayFit(model string) bool {
	members := m.membersOf(model)
	return len(members) == 0 || slices.ContainsFunc(members, func(b *fleet.Backend) bool { return !m.isTooShort(b, model) })
}

func (m *ModelResolver) membersOf(model string) []*fleet.Backend {
	members, _ := m.pool.Model(model)
	return members
}

const tooLittleContext = "The fallback model's context length is too short for this request."

// whyNoFallback is a sentence for the client of a model whose fallbacks are up and unsuitable for
// its request, and else "".
func (m *ModelResolver) whyNoFallback(model string) string {
	for _, other := range m.cfg.Fallbacks[model] {
		switch {
		case m.noFallback || !m.mayUse(other):
		case slices.Contains(m.barred.Models, other):
			return "A fallback model has rejected the request."
		case slices.ContainsFunc(m.membersOf(other), func(b *fleet.Backend) bool { return m.wouldCut(b, other) }) && !m.canServe(other):
			return tooLittleContext
		case !m.canServe(other):
		case !m.mayFallBack(model, other):
			return "Token ids go to a fallback model only if the operator's --same-vocabulary declares that both models have the same vocabulary."
		case !m.hasContextFor(other):
			return tooLittleContext
		}
	}
	return ""
}

// WithFallbackNote returns an error of the model that the client has asked for, and adds why no
// fallback has served in its place.
func (p *Prompt) WithFallbackNote(err *apierror.Error) *apierror.Error {
	why := p.models.whyNoFallback(p.AskedModel())
	if why == "" {
		return err
	}
	noted := *err
	noted.Message += " " + why
	return &noted
}

// canServe reports whether the model has eligible backends that can serve it and whose traffic
// share is not 0, and has not failed this request.
func (m *ModelResolver) canServe(model string) bool {
	return m.CanServeWithout(model, func(*fleet.Backend) bool { return false })
}

// servesWell is canServe without the backends that keep failing this client's requests.
func (m *ModelResolver) servesWell(model string) bool {
	client := m.call.ClientName()
	return m.CanServeWithout(model, func(b *fleet.Backend) bool { return m.pool.FailsClient(b, client) })
}

// CanServeWithout is canServe without some backends.
func (m *ModelResolver) CanServeWithout(model string, without func(*fleet.Backend) bool) bool {
	if slices.Contains(m.barred.Models, model) {
		return false
	}
	members, _ := m.pool.Model(model)
	lacking := m.WithoutPath(members)
	members = m.cfg.Shares().Serving(members)
	return canAnswer(members, func(b *fleet.Backend) bool {
		return IsAvailable(b) && !m.isBarred(b) && !slices.Contains(lacking, b) && !without(b) && !m.wouldCut(b, model)
	})
}

// canAnswer reports whether the usable backends can serve a request. An engine that takes only
// subrequests needs a partner.
func canAnswer(members []*fleet.Backend, usable func(*fleet.Backend) bool) bool {
	return slices.ContainsFunc(members, func(b *fleet.Backend) bool {
		role, transfer := b.Role()
		isPartner := func(other *fleet.Backend) bool {
			otherRole, otherTransfer := other.Role()
			return otherRole != role && otherTransfer == transfer && usable(other)
		}
		return usable(b) && (!transfer.Required || slices.ContainsFunc(members, isPartner))
	})
}

// AskedModel is the model that the client has requested, whichever one serves it.
func (p *Prompt) AskedModel() string { return cmp.Or(p.models.fallbackFor, p.Parsed.Model) }

// maySwitchModel is false for a request that only its current model can serve.
func (p *Prompt) maySwitchModel() bool {
	return !p.models.noFallback && p.Request.Pin == nil && p.Parsed.PreviousResponseID == ""
}

// UsableFallbacks lists the fallback models that the request may use, whatever their backends'
// state.
func (p *Prompt) UsableFallbacks() []string {
	all := p.models.cfg.Fallbacks[p.AskedModel()]
	if len(all) == 0 || !p.maySwitchModel() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(model string) bool {
		return !p.models.mayFallBack(p.AskedModel(), model) || !p.models.mayFit(model)
	})
}

// FallbackFor is the model that the client has asked for if this prompt is for another one, and
// else "".
func (p *Prompt) FallbackFor() string { return p.models.fallbackFor }

// ResolverWithout returns a copy of the prompt's resolver that knows what the request's attempts
// have barred so far.
func (p *Prompt) ResolverWithout(bar Barred) *ModelResolver {
	m := p.models
	m.barred = bar
	return &m
}

// HasOtherModel reports whether a model other than the prompt's can serve the request: a fallback,
// or the model that was asked for.
func (p *Prompt) HasOtherModel(bar Barred) bool {
	return p.otherModelFits(p.ResolverWithout(bar).canServe)
}

// MayOverflow reports whether a fallback takes the request if the queue of the prompt's model
// rejects it.
func (p *Prompt) MayOverflow(bar Barred) bool {
	bar.Models = append(slices.Clip(bar.Models), p.Parsed.Model)
	return slices.Contains(p.models.cfg.Overflows, p.AskedModel()) && p.HasOtherModel(bar)
}

// HasBetterModel reports whether another model can serve the request, and the prompt's model can't
// or keeps failing.
func (p *Prompt) HasBetterModel(bar Barred) bool {
	m, current := p.ResolverWithout(bar), p.Parsed.Model
	return p.otherModelFits(m.canServe) && !m.canServe(current) || p.otherModelFits(m.servesWell) && !m.servesWell(current)
}

// otherModelFits reports whether the request may switch to a model that fits.
func (p *Prompt) otherModelFits(fits func(model string) bool) bool {
	m, asked := &p.models, p.AskedModel()
	if !p.maySwitchModel() {
		return false
	}
	return m.fallbackFor != "" && fits(asked) || m.firstFallback(asked, p.Parsed.Model, fits) != ""
}
