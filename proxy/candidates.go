package proxy

import (
	"context"
	"hash/maphash"
	"slices"

	"kvca/proxy/backend"
	"kvca/router"
)

// route reserves a backend for the next attempt, and makes that the request's ticket. The only error
// is router.ErrNoBackend.
func (x *admission) route(ctx context.Context) error {
	r := &x.routing
	r.readFleet()
	tried := r.request.Tried
	r.excludeAvoided()
	x.excludeOverfull()
	ticket, err := x.p.router.Route(ctx, &r.request, r.backends)
	r.request.Tried = tried // an avoided backend may be the last one left for a retry
	x.releaseSlot()
	if err == nil {
		x.ticket = ticket
	}
	return err
}

// explainRoute returns the decision that route would make, and books nothing.
func (x *admission) explainRoute() (router.Decision, error) {
	r := &x.routing
	r.readFleet()
	r.excludeAvoided()
	x.excludeOverfull()
	return x.p.router.Explain(&r.request, r.backends)
}

// reroute gives up the ticket for another one.
func (x *admission) reroute(ctx context.Context) error {
	x.p.metrics.retries.Inc()
	x.ticket.Close()
	return x.route(ctx)
}

// currentBackends lists the backends that may serve a model at this moment: only pin if that is set,
// and all if model is empty.
func currentBackends(pool *backend.Pool, model string, pin *router.Backend) []*router.Backend {
	switch {
	case pin != nil && pool.Of(pin) == nil:
		return nil // removed, and its slot may be another backend's
	case pin != nil:
		return []*router.Backend{pin}
	case model == "":
		return pool.All()
	}
	list, _ := pool.Model(model)
	return list
}

// exclusions are the backends that a request can't use, whichever model serves it.
type exclusions struct {
	outside func(*router.Backend) bool // tells the backends that the door can't use; may be nil
	lost    []*router.Backend          // they gave it no answer, and may still work on it
}

func (e *exclusions) excludes(b *router.Backend) bool {
	return e.outside != nil && e.outside(b) || slices.Contains(e.lost, b)
}

// readFleet lists the candidates anew, since a wait or an attempt may outlast a rolling update.
// Engines that lack the path are no candidates, unless all do.
func (r *routing) readFleet() {
	pool := r.models.pool
	r.backends = currentBackends(pool, r.request.Model, r.request.Pin)
	r.request.Adapter = r.adapterKey()
	if r.outside != nil || len(r.lost) > 0 {
		r.backends = slices.DeleteFunc(slices.Clone(r.backends), r.excludes)
	}
	lacking := pool.BackendsWithoutPath(r.client.endpoint.path)
	if len(lacking) > 0 && slices.ContainsFunc(r.backends, func(b *router.Backend) bool { return !slices.Contains(lacking, b) }) {
		r.request.Tried = append(r.request.Tried, lacking...)
	}
}

// excludeAvoided excludes the backends that have just refused similar requests.
func (r *routing) excludeAvoided() {
	pool := r.models.pool
	if !pool.MayHaveAvoided() {
		return
	}
	avoided := pool.Avoided(r.credentialScope(), backend.Scope{Client: r.clientName()})
	for _, b := range pool.Avoided(backend.Scope{LongPrompts: r.request.Model}) {
		if r.exceedsContext(b) {
			avoided = append(avoided, b)
		}
	}
	r.exclude(avoided...)
}

// overfullFactor is how many times its share of Config.MaxActive a backend may get while another has
// less. Below that the policy decides, since a cached prompt can be worth a wait in the engine.
const overfullFactor = 3

// excludeOverfull excludes the backends that have far more than their share of the model's slots, or
// have their share and make no progress. An engine that answers nothing would otherwise collect every
// conversation that it has cached.
func (x *admission) excludeOverfull() {
	if !x.usesQueue() {
		return
	}
	var overfull []*router.Backend
	for i, b := range x.routing.backends {
		most := x.cfg.MaxActive
		if !b.NoProgress() {
			most *= overfullFactor
		}
		if x.p.router.Room(x.routing.backends[i:i+1], most) <= 0 {
			overfull = append(overfull, b)
		}
	}
	x.routing.exclude(overfull...)
}

// exclude keeps each of the backends out of the request's further decisions, if one that is not among
// them can take its place. It reports whether it kept any out.
func (r *routing) exclude(unwanted ...*router.Backend) (excluded bool) {
	if len(unwanted) == 0 {
		return false
	}
	without := router.Request{Tried: slices.Concat(unwanted, r.request.Tried)}
	others := slices.DeleteFunc(slices.Clone(r.backends), func(b *router.Backend) bool { return without.Eligibility(b) != router.Eligible })
	for _, b := range unwanted {
		if slices.ContainsFunc(others, func(other *router.Backend) bool { return canReplace(other, b) }) {
			r.request.Tried = append(r.request.Tried, b)
			excluded = true
		}
	}
	return excluded
}

// canReplace reports whether other has the role of b, or serves whole requests.
func canReplace(other, b *router.Backend) bool {
	role, transfer := other.Role()
	wantedRole, wantedTransfer := b.Role()
	return role == wantedRole && transfer == wantedTransfer || role != router.RolePrefill && !transfer.Required
}

// origin is what a breaker needs to know of the request.
func (r *routing) origin() backend.Origin {
	return backend.Origin{Prompt: r.fingerprint, Client: r.clientName()}
}

func (r *routing) clientName() string { return r.client.name(r.models.caller) }

// name is the tenant of the request's key, or else the client's address.
func (c *client) name(cl *caller) string {
	switch {
	case cl.hasKey:
		return cl.name()
	case len(c.cfg.TrustedProxies) == 0:
		return remoteHost(c.r)
	}
	return c.cfg.clientAddress(c.r).String()
}

var hashSeed = maphash.MakeSeed()

// credentialScope names the requests that bring engines the same key, or none, for the same path.
func (r *routing) credentialScope() backend.Scope {
	var h maphash.Hash
	h.SetSeed(hashSeed)
	for _, name := range keyHeaders {
		h.WriteString(r.client.r.Header.Get(name))
		h.WriteByte(0)
	}
	return backend.Scope{Path: r.client.endpoint.path, Credentials: h.Sum64()}
}
