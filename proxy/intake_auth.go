package proxy

import (
	"context"
	"hash/maphash"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/tenant"
)

// keyHeaders carry a client's key.
var keyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// caller is the sender of a request, with its rights and its share of the limits.
type caller struct {
	tenant  *tenant.Tenant // nil where there are no tenants
	hasKey  bool           // a key was checked; false for the anonymous tenant
	trusted bool           // it may steer engines and set its own priority

	// permit is the request's part in the tenant's limits, over all of its models.
	permit tenant.Permit

	// Of a WebSocket:
	keys         http.Header // the key headers, to check them again while it is open
	subprotocols []string    // the subprotocols, keys included
}

// name is the tenant's name, "" without one.
func (cl *caller) name() string {
	if cl.tenant == nil {
		return ""
	}
	return cl.tenant.Name
}

// authenticate finds the request's tenant. It removes the key, so that backends do not see it.
func (cl *caller) authenticate(c *client, tenants Tenants) error {
	if c.endpoint.socket {
		cl.subprotocols = c.r.Header[websocket.ProtocolHeader]
	}
	if cl.trusted = isTrusted(c.r); cl.trusted || tenants == nil {
		return nil
	}
	if c.endpoint.socket {
		websocket.MoveKeyToHeader(c.r.Header)
	}
	if keyInQuery(c.r) {
		return &apierror.Error{
			Status: http.StatusUnauthorized, Code: "invalid_api_key",
			Message: "API keys are not accepted in the URL, since URLs are logged. Send the key as Authorization: Bearer KEY.",
		}
	}
	t, err := tenants.Find(c.r.Header)
	if err != nil {
		c.header["Www-Authenticate"] = []string{`Bearer realm="kvca"`}
		return &apierror.Error{Status: http.StatusUnauthorized, Code: "invalid_api_key", Message: apierror.Sentence(err)}
	}
	cl.tenant, cl.trusted = t, t.Trusted
	for _, name := range keyHeaders {
		values := c.r.Header[name]
		if cl.hasKey = cl.hasKey || values != nil; c.endpoint.socket && values != nil {
			if cl.keys == nil {
				cl.keys = make(http.Header, 1)
			}
			cl.keys[name] = values
		}
		delete(c.r.Header, name)
	}
	return nil
}

// keyInQuery reports whether a client has its key in the address only. It would be served as one
// without a key, or the engine would write the key into its log.
func keyInQuery(r *http.Request) bool {
	if r.URL.RawQuery == "" || slices.ContainsFunc(keyHeaders, func(name string) bool { return r.Header.Get(name) != "" }) {
		return false
	}
	for name := range r.URL.Query() {
		switch strings.ToLower(name) {
		case "key", "api-key", "api_key", "apikey":
			return true
		}
	}
	return false
}

// hasModelList reports whether there are models that its tenant may not use.
func (cl *caller) hasModelList() bool { return cl.tenant != nil && len(cl.tenant.Models) > 0 }

// trustedKey marks the contexts of requests to a listener for trusted clients.
type trustedKey struct{}

// isTrusted reports whether the request came to a listener for trusted clients.
func isTrusted(r *http.Request) bool { return r.Context().Value(trustedKey{}) != nil }

// headroom is the part of the node's shared limits that the request must leave to more important tenants.
func (call *call) headroom() float64 { return call.env.roster().Headroom(call.caller.tenant) }

// withTrust marks a request as one that has come to a listener for trusted clients.
func withTrust(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), trustedKey{}, true))
}

var credentialSeed = maphash.MakeSeed()

// credentialScope names the requests that bring engines the same key, or none, for the same path.
func (c *client) credentialScope() backend.Scope {
	var h maphash.Hash
	h.SetSeed(credentialSeed)
	for _, name := range keyHeaders {
		h.WriteString(c.r.Header.Get(name))
		h.WriteByte(0)
	}
	return backend.Scope{Path: c.endpoint.path, Credentials: h.Sum64()}
}

// searchHeader is the header of a search for a stored response. Engines may want the client's key.
func (c *client) searchHeader() http.Header {
	h := http.Header{"User-Agent": {"kvca"}, "X-Request-Id": {c.id}}
	for _, name := range keyHeaders {
		if values := c.r.Header[name]; values != nil {
			h[name] = values
		}
	}
	return h
}
