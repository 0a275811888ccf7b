package proxy

import (
	"maps"
	"slices"

	"kvca/proxy/backend"
	"kvca/proxy/internal/turn"
	"kvca/router"
)

// A request passes over a backend because that has failed it, which router.Request.Tried says, or for
// one of these reasons, which router.Request.Excluded says. readFleet writes that anew each time.
var (
	excludedOutside    = router.Exclusion{Why: "out of the data plane's reach"}
	excludedLost       = router.Exclusion{Why: "may still work on the request"}
	excludedTooShort   = router.Exclusion{Why: "its context is too short"}
	excludedRefusing   = router.Exclusion{Why: "has refused such a request"}
	excludedNotRefuser = router.Exclusion{Why: "another backend is to get the request without the gateway's additions"}
	excludedReserved   = router.Exclusion{Why: "its free slots are reserved for other tenants"}
	excludedNoFallback = router.Exclusion{Why: "no further fallback for the data plane"}
)

// exclusions are what a request itself knows of the backends that it can't use.
type exclusions struct {
	outside func(*router.Backend) bool // tells the backends that the door can't use; may be nil
	lost    []*router.Backend          // they gave it no answer, and may still work on it
	isRetry bool                       // a backend has failed it
	// ruledOut holds only for the request's current model.
	ruledOut map[*router.Backend]router.Exclusion
}

// ruleOut excludes b from the next readFleet on, until the request changes its model.
func (e *exclusions) ruleOut(b *router.Backend, why router.Exclusion) {
	if e.ruledOut == nil {
		e.ruledOut = make(map[*router.Backend]router.Exclusion)
	}
	e.ruledOut[b] = why
}

// excludes reports whether the request can't use b, whichever model serves it.
func (e *exclusions) excludes(b *router.Backend) bool {
	return e.outside != nil && e.outside(b) || slices.Contains(e.lost, b)
}

// readFleet lists the model's backends anew, since a wait or an attempt may outlast a rolling update,
// and excludes those that can't serve the request. Engines that lack the path are among them, unless
// all do.
func (r *routing) readFleet() {
	q := &r.request
	r.backends = currentBackends(r.models.pool, q.Model, q.Pin)
	q.Adapter = r.adapterKey()
	q.Excluded = maps.Clone(r.ruledOut)
	if r.outside != nil {
		for _, b := range r.backends {
			if r.outside(b) {
				q.Exclude(b, excludedOutside)
			}
		}
	}
	for _, b := range r.lost {
		q.Exclude(b, excludedLost)
	}
	r.excludeWithoutPath()
	r.turns.ExcludeWithoutShare(q, r.backends, r.hasOtherModel)
}

func (r *routing) excludeWithoutPath() {
	for _, b := range r.models.withoutPath(r.backends) {
		r.request.Exclude(b, r.avoidance(b, backend.Scope{Path: r.client.endpoint.path}))
	}
}

// withoutPath returns the backends that lack the request's path. For a first attempt it returns nil if none of members has the
// path, so that the client gets an engine's own refusal.
func (m *modelResolver) withoutPath(members []*router.Backend) []*router.Backend {
	lacking := m.pool.BackendsWithoutPath(m.client.endpoint.path)
	hasPath := func(b *router.Backend) bool { return !m.excluded.excludes(b) && !slices.Contains(lacking, b) }
	if len(lacking) == 0 || !m.excluded.isRetry && !slices.ContainsFunc(members, hasPath) {
		return nil
	}
	return lacking
}

// readCandidates is readFleet for a decision. It also excludes the backends that could serve the
// request, but only as a last resort.
func (x *admission) readCandidates() {
	r := &x.routing
	r.readFleet()
	r.excludeAvoided()
	x.excludeForSuspect()
	r.turns.KeepOnSide(&r.request, r.backends, r.sideKey)
}

// excludeAvoided excludes the backends that have just refused similar requests.
func (r *routing) excludeAvoided() {
	pool := r.models.pool
	if !pool.MayHaveAvoided() {
		return
	}
	credentials := r.credentialScope()
	client := backend.Scope{Client: r.clientName()}
	longPrompts := backend.Scope{LongPrompts: r.request.Model}
	kind, clientsKind := backend.Scope{Kind: r.kind()}, backend.Scope{Kind: r.kind(), Client: client.Client}
	avoided := pool.Avoided(credentials, client, kind, clientsKind)
	for _, b := range pool.Avoided(longPrompts) {
		if r.exceedsContext(b) {
			avoided = append(avoided, b)
		}
	}
	for _, b := range r.replaceable(avoided...) {
		r.request.Exclude(b, r.avoidance(b, credentials, client, kind, clientsKind, longPrompts))
	}
}

// avoidance is the exclusion of a backend that one of the scopes avoids.
func (r *routing) avoidance(b *router.Backend, scopes ...backend.Scope) router.Exclusion {
	return router.Exclusion{Why: "avoided", Reason: r.models.pool.AvoidReason(b, scopes...)}
}

// excludeReserved excludes the reserved backends, if the request has another. That may look full, but its owner knows better.
func (p *Proxy) excludeReserved(r *routing, reserved []*router.Backend) {
	isOther := func(b *router.Backend) bool { return !slices.Contains(reserved, b) }
	if len(reserved) == 0 || !slices.ContainsFunc(p.router.Choices(&r.request, r.backends), isOther) {
		return
	}
	for _, b := range reserved {
		r.request.Exclude(b, excludedReserved)
	}
}

// replaceable returns those of the unwanted backends whose place an eligible one can take that is not
// among them.
func (r *routing) replaceable(unwanted ...*router.Backend) (list []*router.Backend) {
	if len(unwanted) == 0 {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(r.backends), func(b *router.Backend) bool {
		return r.request.Eligibility(b) != router.Eligible || slices.Contains(unwanted, b)
	})
	for _, b := range unwanted {
		if slices.ContainsFunc(others, func(other *router.Backend) bool { return turn.CanReplace(other, b) }) {
			list = append(list, b)
		}
	}
	return list
}
