package proxy

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/tenant"
)

// Tenants finds the tenant of a request by its API key. Its errors are shown to the client. Reserves, and
// the classes' parts of shared limits, also need the method Roster of tenant.Directory.
type Tenants interface {
	Find(h http.Header) (*tenant.Tenant, error)
	// FindAgain is Find for a request that was found before: nothing is counted.
	FindAgain(h http.Header) (*tenant.Tenant, error)
}

// keyHeaders carry a client's key.
var keyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// caller is the sender of a request, with its rights and its share of the limits.
type caller struct {
	tenant  *tenant.Tenant // nil where there are no tenants
	hasKey  bool           // a key was checked; false for the anonymous tenant
	trusted bool           // it may steer engines and set its own priority

	permit   tenant.Permit
	admitted bool  // permit is valid; it may be one without limits
	charged  int64 // tokens that engines have worked on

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

// keyStillValid reports whether the key of an open WebSocket is still valid for its model.
func (x *admission) keyStillValid() bool {
	t, err := x.p.services.Tenants.FindAgain(x.caller.keys)
	return err == nil && t.Name == x.caller.name() && x.routing.models.allows(t, x.routing.parsed.Model)
}

// hasModelList reports whether there are models that its tenant may not use.
func (cl *caller) hasModelList() bool { return cl.tenant != nil && len(cl.tenant.Models) > 0 }

// modelNotAllowed refuses a model that exists and is not the tenant's to use.
func modelNotAllowed(model string) *apierror.Error {
	return apierror.Forbidden("model_not_allowed",
		"The model "+apierror.Quote(model)+" is not allowed for this client. GET /v1/models lists the allowed models.", "model")
}

// trustedKey marks the contexts of requests to a listener for trusted clients.
type trustedKey struct{}

// Trusted returns the handler for trusted clients. They need no key and may steer engines.
func (p *Proxy) Trusted() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), trustedKey{}, true)))
	})
}

// isTrusted reports whether the request came to a listener for trusted clients.
func isTrusted(r *http.Request) bool { return r.Context().Value(trustedKey{}) != nil }

// roster returns the tenants, or nil if Services.Tenants does not list them.
func (p *Proxy) roster() *tenant.Roster {
	if all, ok := p.services.Tenants.(interface{ Roster() *tenant.Roster }); ok {
		return all.Roster()
	}
	return nil
}

// headroom is the part of the node's shared limits that the request must leave to more important tenants.
func (x *admission) headroom() float64 { return x.p.roster().Headroom(x.caller.tenant) }
