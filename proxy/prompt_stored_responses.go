package proxy

import (
	"kvca/proxy/internal/stored"
	"kvca/router"
	"kvca/state/chain"
	"kvca/state/session"
)

// pinStoredResponse restricts a request that names a stored response to the backend that has it.
func (r *promptReader) pinStoredResponse() error {
	inPath := r.client.endpoint.hasResponseID
	id, param := r.parsed.PreviousResponseID, "previous_response_id"
	if inPath {
		id, _ = r.client.responsePath()
		param = "response_id"
	}
	if id == "" {
		return nil
	}
	if err := r.checkLimits(); err != nil { // a search is work for the backends
		return err
	}
	if !r.call.cfg.ShareResponses && r.call.caller.tenant != nil && !r.call.env.responses.Owns(r.call.cfg.Key, r.call.caller.name(), id) {
		return stored.NotFound(id, param)
	}
	b, err := r.call.env.responses.Find(r.client.r.Context(), stored.Query{ID: id, Tenant: r.call.caller.name(), Among: r.backends, Header: r.client.searchHeader()})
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
	r.request.PreviousResponse = responseKey(r.call.cfg.Key, id)
	return nil
}

// responseKey is the key under which the router remembers the rank of a stored response.
func responseKey(secret chain.Key, id string) session.Key {
	return keyHasher(secret).with([]byte(id)).key()
}
