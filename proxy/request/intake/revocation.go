package intake

import (
	"net/http"

	"kvca/proxy/request/apierror"
	"kvca/proxy/tenant"
)

// ErrRevoked ends a request whose key was valid when it arrived.
var ErrRevoked = &apierror.Error{
	Status: http.StatusUnauthorized, Code: "invalid_api_key",
	Message: "The request's access was revoked, or its key has expired, while the request waited.",
}

// FindTenantAgain returns the tenant that the caller's key or name has at this moment. The caller must have a tenant.
func (call *Call) FindTenantAgain() (*tenant.Tenant, error) {
	if call.Caller.isNamed {
		if t := call.Env.Roster().Named(call.Caller.Name()); t != nil {
			return t, nil
		}
		return nil, ErrRevoked
	}
	h := make(http.Header, len(KeyHeaders))
	for i, name := range KeyHeaders {
		h[name] = call.Caller.sentKeys[i]
	}
	return call.Env.CurrentTenants().FindAgain(h)
}

// IsRevoked reports whether the caller's key, or its access without one, has ended since the request arrived. It costs one atomic
// load while no key has changed.
func (call *Call) IsRevoked() bool {
	changes := call.Env.KeyChanges.Load()
	if changes == call.keyChanges || call.Caller.Tenant == nil {
		return false
	}
	if _, err := call.FindTenantAgain(); err != nil {
		return true
	}
	call.keyChanges = changes
	return false
}
