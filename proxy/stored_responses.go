package proxy

import (
	"net/http"

	"kvca/proxy/internal/stored"
	"kvca/router"
	"kvca/state/chain"
	"kvca/state/session"
)

// pinStoredResponse restricts a request that names a stored response to the backend that has it.
func (x *admission) pinStoredResponse() error {
	r, inPath := &x.routing, x.client.endpoint.hasResponseID
	id, param := r.parsed.PreviousResponseID, "previous_response_id"
	if inPath {
		id, _ = x.client.responsePath()
		param = "response_id"
	}
	if id == "" {
		return nil
	}
	if err := x.checkLimits(); err != nil { // a search is work for the backends
		return err
	}
	if !x.cfg.ShareResponses && x.caller.tenant != nil && !x.p.responses.Owns(x.cfg.Key, x.caller.name(), id) {
		return stored.NotFound(id, param)
	}
	b, err := x.p.responses.Find(x.client.r.Context(), stored.Query{ID: id, Tenant: x.caller.name(), Among: r.backends, Header: x.client.searchHeader()})
	switch {
	case err != nil:
		return err
	case b == nil && inPath:
		return stored.NotFound(id, param)
	case b == nil:
		return nil // an engine refuses it in its own words
	case b.Standing() == router.Unhealthy, b.Standing() == router.Starting:
		return stored.Unavailable(id)
	}
	r.backends, r.request.Pin = []*router.Backend{b}, b
	r.request.PreviousResponse = responseKey(x.cfg.Key, id)
	return nil
}

// responseKey is the key under which the router remembers the rank of a stored response.
func responseKey(secret chain.Key, id string) session.Key {
	return keyHasher(secret).with([]byte(id)).key()
}

// searchHeader is what backends are asked with: engines may want the client's key.
func (c *client) searchHeader() http.Header {
	h := http.Header{"User-Agent": {"kvca"}, "X-Request-Id": {c.id}}
	for _, name := range keyHeaders {
		if values := c.r.Header[name]; values != nil {
			h[name] = values
		}
	}
	return h
}
