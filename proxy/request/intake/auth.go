package intake

import (
	"context"
	"hash/maphash"
	"net/http"
	"slices"
	"strings"

	"kvca/internal/headers"
	"kvca/proxy/backend"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/setup"
	"kvca/proxy/request/websocket"
	"kvca/proxy/tenant"
)

// KeyHeaders carry a client's key.
var KeyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// Caller is the sender of a request, with its permissions and its share of the limits.
type Caller struct {
	Tenant  *tenant.Tenant // nil where there are no tenants
	HasKey  bool           // a key was checked; false for the anonymous tenant
	Trusted bool           // it may steer engines and set its own priority

	AddedFields AddedFields

	// Person is the person whom a trusted proxy has identified, or else the API key. PersonName is
	// that name, or "".
	Person     tenant.Person
	PersonName string
	// UserKey is a keyed hash of the end user's name that the client has sent, the same at all
	// nodes; 0 if the request has none. It only orders the requests of one Person.
	UserKey uint64
	// IsFlex says that the request has asked to give way to all others, on a node with a queue.
	IsFlex bool

	// Permit is the request's share of the tenant's limits, over all of its models.
	Permit tenant.Permit

	// Subprotocols are the subprotocols of a WebSocket, keys included.
	Subprotocols []string

	// ownsFleet is as in tenant.Roster.OwnsFleet.
	ownsFleet bool
	// isNamed says that a trusted proxy has specified the tenant.
	isNamed bool
	// sentKeys has the values of KeyHeaders, to check them again.
	sentKeys [len(tenant.KeyHeaders)][]string
}

// Name is the tenant's name, "" without one.
func (cl *Caller) Name() string {
	if cl.Tenant == nil {
		return ""
	}
	return cl.Tenant.Name
}

// authenticate finds the request's tenant. It removes the key, so that backends do not see it.
func (cl *Caller) authenticate(c *Client, env *setup.Env) error {
	tenants, names := env.CurrentTenants(), c.takeProxyHeader(c.Config.TenantHeader)
	if err := cl.acceptPerson(c); err != nil {
		return err
	}
	if c.Endpoint.Socket {
		cl.Subprotocols = c.Request.Header[websocket.ProtocolHeader]
	}
	if cl.Trusted = IsTrusted(c.Request); cl.Trusted || tenants == nil {
		dropVendorKeys(c.Request.Header)
		return nil
	}
	if c.Endpoint.Socket {
		websocket.MoveKeyToHeader(c.Request.Header)
	}
	if len(names) > 0 {
		return cl.acceptName(c, env.Roster(), names)
	}
	if keyInQuery(c.Request) {
		return &apierror.Error{
			Status: http.StatusUnauthorized, Code: "invalid_api_key",
			Message: "API keys are not accepted in the URL, since URLs are logged. Send the key as Authorization: Bearer KEY.",
		}
	}
	match, err := tenants.Find(c.Request.Header)
	if err != nil {
		c.Header["Www-Authenticate"] = []string{`Bearer realm="kvca"`}
		return &apierror.Error{Status: http.StatusUnauthorized, Code: "invalid_api_key", Message: apierror.Sentence(err)}
	}
	cl.Tenant, cl.Trusted = match.Tenant, match.Trusted
	if cl.PersonName == "" {
		cl.Person = match.Person(c.Config.Key)
	}
	c.record.Key = match.Fingerprint(c.Config.DigestSecret)
	c.record.KeyNote = match.Note()
	for i, name := range KeyHeaders {
		cl.sentKeys[i] = c.Request.Header[name]
		cl.HasKey = cl.HasKey || cl.sentKeys[i] != nil
		delete(c.Request.Header, name)
	}
	return nil
}

// takeProxyHeader removes Config.TenantHeader or Config.UserHeader, and returns its values if a
// trusted proxy has sent it. An empty value, as a proxy sets for a client that has not signed in,
// counts as no value.
func (c *Client) takeProxyHeader(header string) []string {
	if header == "" {
		return nil
	}
	names := c.Request.Header.Values(header)
	c.Request.Header.Del(header)
	if !c.trustsProxy(parseAddr(remoteHost(c.Request))) || len(names) == 1 && names[0] == "" {
		return nil
	}
	return names
}

// acceptPerson makes the caller the person whom a trusted proxy has identified, if there is one. It
// rejects several names, since the proxy has then kept the client's own header.
func (cl *Caller) acceptPerson(c *Client) error {
	names := c.takeProxyHeader(c.Config.UserHeader)
	if len(names) == 0 {
		return nil
	}
	if len(names) > 1 {
		return apierror.Forbidden("ambiguous_user",
			"The request has the header "+c.Config.UserHeader+" more than once: the proxy must replace the client's own header.", "")
	}
	cl.PersonName = names[0]
	cl.Person = tenant.NamedPerson(c.Config.Key, cl.PersonName)
	c.record.User = cl.PersonName
	return nil
}

// acceptName makes the caller the tenant that a trusted proxy has specified. The caller has no key:
// the proxy may rely on a cookie, which any page can make a browser send. The client's credentials
// are for the proxy, so backends don't get them.
func (cl *Caller) acceptName(c *Client, roster *tenant.Roster, names []string) error {
	t := roster.Named(names[0])
	if t == nil || len(names) > 1 {
		return apierror.Forbidden("unknown_tenant",
			"The proxy has specified "+apierror.Quote(strings.Join(names, ", "))+" as the tenant: want one name of the gateway's keys file.", "")
	}
	cl.Tenant = t
	cl.Trusted = t.Trusted
	cl.isNamed = true
	for _, name := range KeyHeaders {
		delete(c.Request.Header, name)
	}
	delete(c.Request.Header, "Cookie")
	return nil
}

// vendorKeyPrefixes begin the paid keys and tokens of Anthropic and OpenAI.
var vendorKeyPrefixes = []string{"sk-ant-", "sk-proj-", "sk-svcacct-", "sk-admin-"}

// dropVendorKeys removes a vendor's key that comes with another key. Claude Code sends its shell's
// ANTHROPIC_API_KEY with the token that is meant for this gateway. A vendor's key that comes alone
// is the client's token, and a backend may need it.
func dropVendorKeys(h http.Header) {
	hasOwnToken := func(name string) bool {
		return headers.First(h, name) != "" && !slices.ContainsFunc(h[name], isVendorKey)
	}
	if !slices.ContainsFunc(KeyHeaders, hasOwnToken) {
		return
	}
	for _, name := range KeyHeaders {
		if slices.ContainsFunc(h[name], isVendorKey) {
			delete(h, name)
		}
	}
}

// isVendorKey takes a header's value, with or without a scheme such as Bearer.
func isVendorKey(value string) bool {
	key := value[strings.LastIndexByte(value, ' ')+1:]
	return slices.ContainsFunc(vendorKeyPrefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// keyInQuery reports whether a client has its key in the URL only. The request would be served as
// if it had no key, or the engine would write the key into its log.
func keyInQuery(r *http.Request) bool {
	if r.URL.RawQuery == "" || slices.ContainsFunc(KeyHeaders, func(name string) bool { return r.Header.Get(name) != "" }) {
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

// HasModelList reports whether there are models that the caller's tenant may not use.
func (cl *Caller) HasModelList() bool { return cl.Tenant != nil && len(cl.Tenant.Models) > 0 }

// trustedKey marks the contexts of requests to a listener for trusted clients.
type trustedKey struct{}

// IsTrusted reports whether the request came to a listener for trusted clients.
func IsTrusted(r *http.Request) bool { return r.Context().Value(trustedKey{}) != nil }

// Headroom is the part of the node's shared limits that the request must leave to more important
// tenants.
func (call *Call) Headroom() float64 { return call.Env.Roster().Headroom(call.Caller.Tenant) }

// WithTrust marks a request as one that has come to a listener for trusted clients.
func WithTrust(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), trustedKey{}, true))
}

var credentialSeed = maphash.MakeSeed()

// CredentialScope selects the requests that send engines the same key, or none, for the same path.
func (c *Client) CredentialScope() backend.Scope {
	var h maphash.Hash
	h.SetSeed(credentialSeed)
	for _, name := range KeyHeaders {
		h.WriteString(c.Request.Header.Get(name))
		h.WriteByte(0)
	}
	return backend.Scope{Path: c.Endpoint.Path, Credentials: h.Sum64()}
}

// SearchHeader is the header of a search for a stored response. Engines may require the client's
// key.
func (c *Client) SearchHeader() http.Header {
	h := http.Header{"User-Agent": {"kvca"}, "X-Request-Id": {c.ID}}
	for _, name := range KeyHeaders {
		if values := c.Request.Header[name]; values != nil {
			h[name] = values
		}
	}
	return h
}

// ErrRevoked ends a request whose key was valid when it arrived.
var ErrRevoked = &apierror.Error{
	Status: http.StatusUnauthorized, Code: "invalid_api_key",
	Message: "The request's access was revoked, or its key has expired, while the request waited.",
}

// FindTenantAgain returns the tenant that the caller's key or name has at this moment. The caller
// must have a tenant.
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

// IsRevoked reports whether the caller's key, or its access without one, has been revoked since the
// request arrived. It costs one atomic load while no key has changed.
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
