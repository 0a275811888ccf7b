package prompt

import (
	"kvca/proxy/internal/stored"
	"kvca/router"
	"kvca/state/chain"
	"kvca/state/session"
)

// pinStoredResponse restricts a request that names a stored response to the backend that has it.
func (r *reader) pinStoredResponse() error {
	inPath := r.client.Endpoint.HasResponseID
	id, param := r.Parsed.PreviousResponseID, "previous_response_id"
	if inPath {
		id, _ = r.client.ResponsePath()
		param = "response_id"
	}
	if id == "" {
		return nil
	}
	if err := r.checkLimits(); err != nil { // a search is work for the backends
		return err
	}
	if !r.Call.Config.ShareResponses && r.Call.Caller.Tenant != nil && !r.Call.Env.Responses.Owns(r.Call.Config.Key, r.Call.Caller.Name(), id) {
		return stored.NotFound(id, param)
	}
	b, err := r.Call.Env.Responses.Find(r.client.Request.Context(), stored.Query{ID: id, Tenant: r.Call.Caller.Name(), Among: r.Backends, Header: r.client.SearchHeader()})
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
	r.Backends, r.Request.Pin = []*router.Backend{b}, b
	r.Request.PreviousResponse = ResponseKey(r.Call.Config.Key, id)
	return nil
}

// ResponseKey is the key under which the router remembers the rank of a stored response.
func ResponseKey(secret chain.Key, id string) session.Key {
	return keyHasher(secret).with([]byte(id)).key()
}
