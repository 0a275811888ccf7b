package proxy

import (
	"context"
	"hash/maphash"

	"kvca/proxy/backend"
	"kvca/router"
)

// route reserves a backend for the next attempt, and makes that the request's ticket. The errors
// are router.ErrNoBackend, a *router.FullError and errAborted. With an error the request holds no new ticket.
// The free slots of reserved are kept for other tenants.
func (x *admission) route(ctx context.Context, reserved []*router.Backend) error {
	r := &x.routing
	x.p.pool.AwaitReplacement(ctx, r.request.Model)
	x.readCandidates()
	x.p.excludeReserved(r, reserved)
	ticket, err := x.p.router.Route(ctx, &r.request, r.backends)
	switch {
	case x.isAborted(): // last, since routing may wait
		if err == nil {
			ticket.Close()
		}
		return errAborted
	case err == nil:
		x.ticket = ticket
		x.holdsTicket = true
	}
	return err
}

// explainRoute returns the decision that route would make, and books nothing.
func (x *admission) explainRoute() (router.Decision, error) {
	x.readCandidates()
	return x.p.router.Explain(&x.routing.request, x.routing.backends)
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

// origin is what a breaker needs to know of the request.
func (r *routing) origin() backend.Origin {
	return backend.Origin{Prompt: r.fingerprint, Client: r.clientName(), Model: r.parsed.Model, Conversation: r.sideKey.Hash}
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
