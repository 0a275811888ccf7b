package intake

import (
	"context"
	"hash/maphash"
	"maps"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/form"
	"kvca/proxy/internal/setup"
	"kvca/proxy/internal/stored"
	"kvca/proxy/internal/websocket"
	"kvca/proxy/kvtransfer"
	"kvca/proxy/tenant"
	"kvca/state/cbr"
)

// This file finds the tenant of a request by its API key, and removes what only trusted clients may send. Steering fields choose an
// engine's cache, rank or priority past the gateway. Transfer fields make an engine send or fetch a KV cache.

// KeyHeaders carry a client's key.
var KeyHeaders = []string{"Authorization", "X-Api-Key", "Api-Key"}

// Caller is the sender of a request, with its rights and its share of the limits.
type Caller struct {
	Tenant  *tenant.Tenant // nil where there are no tenants
	HasKey  bool           // a key was checked; false for the anonymous tenant
	Trusted bool           // it may steer engines and set its own priority

	// UserKey is a keyed hash of the end user's name, the same at all nodes; 0 if the request names none.
	UserKey uint64
	// IsFlex says that the request has asked to give way to all others, on a node with a queue.
	IsFlex bool

	// Permit is the request's part in the tenant's limits, over all of its models.
	Permit tenant.Permit

	// Subprotocols are those of a WebSocket, keys included.
	Subprotocols []string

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
func (cl *Caller) authenticate(c *Client, tenants setup.Tenants) error {
	if c.Endpoint.Socket {
		cl.Subprotocols = c.Request.Header[websocket.ProtocolHeader]
	}
	if cl.Trusted = IsTrusted(c.Request); cl.Trusted || tenants == nil {
		return nil
	}
	if c.Endpoint.Socket {
		websocket.MoveKeyToHeader(c.Request.Header)
	}
	if keyInQuery(c.Request) {
		return &apierror.Error{
			Status: http.StatusUnauthorized, Code: "invalid_api_key",
			Message: "API keys are not accepted in the URL, since URLs are logged. Send the key as Authorization: Bearer KEY.",
		}
	}
	t, err := tenants.Find(c.Request.Header)
	if err != nil {
		c.Header["Www-Authenticate"] = []string{`Bearer realm="kvca"`}
		return &apierror.Error{Status: http.StatusUnauthorized, Code: "invalid_api_key", Message: apierror.Sentence(err)}
	}
	cl.Tenant, cl.Trusted = t, t.Trusted
	for i, name := range KeyHeaders {
		cl.sentKeys[i] = c.Request.Header[name]
		cl.HasKey = cl.HasKey || cl.sentKeys[i] != nil
		delete(c.Request.Header, name)
	}
	return nil
}

// keyInQuery reports whether a client has its key in the address only. It would be served as one
// without a key, or the engine would write the key into its log.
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

// HasModelList reports whether there are models that its tenant may not use.
func (cl *Caller) HasModelList() bool { return cl.Tenant != nil && len(cl.Tenant.Models) > 0 }

// trustedKey marks the contexts of requests to a listener for trusted clients.
type trustedKey struct{}

// IsTrusted reports whether the request came to a listener for trusted clients.
func IsTrusted(r *http.Request) bool { return r.Context().Value(trustedKey{}) != nil }

// Headroom is the part of the node's shared limits that the request must leave to more important tenants.
func (call *Call) Headroom() float64 { return call.Env.Roster().Headroom(call.Caller.Tenant) }

// WithTrust marks a request as one that has come to a listener for trusted clients.
func WithTrust(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), trustedKey{}, true))
}

var credentialSeed = maphash.MakeSeed()

// CredentialScope names the requests that bring engines the same key, or none, for the same path.
func (c *Client) CredentialScope() backend.Scope {
	var h maphash.Hash
	h.SetSeed(credentialSeed)
	for _, name := range KeyHeaders {
		h.WriteString(c.Request.Header.Get(name))
		h.WriteByte(0)
	}
	return backend.Scope{Path: c.Endpoint.Path, Credentials: h.Sum64()}
}

// SearchHeader is the header of a search for a stored response. Engines may want the client's key.
func (c *Client) SearchHeader() http.Header {
	h := http.Header{"User-Agent": {"kvca"}, "X-Request-Id": {c.ID}}
	for _, name := range KeyHeaders {
		if values := c.Request.Header[name]; values != nil {
			h[name] = values
		}
	}
	return h
}

// filterBody removes an untrusted client's steering fields and the configured system lines, and sets
// the tenant's cache salt. It runs before the prompt is read, so the hashes are those of what backends get.
func (call *Call) filterBody() error {
	rules := call.Caller.filterRules(&call.Client)
	if rules == nil && len(call.Config.DropSystemLines) == 0 || len(call.Body.Data) == 0 || call.Client.IsForm() {
		return nil // no engine parses a form as JSON
	}
	if err := call.Body.BookCopies(2 * len(call.Body.Data)); err != nil { // one for the rules, one for the lines
		return err
	}
	defer call.Body.ReleaseCopies()
	body, refused, err := rules.Apply(call.Body.Data)
	switch {
	case err != nil:
		return apierror.FromFilter(err)
	case refused != "":
		return apierror.Forbidden("field_not_allowed", "The field "+apierror.Quote(refused)+" steers the engine and is not allowed here. Leave it out.", refused)
	}
	if call.Client.Endpoint.CBR == cbr.Generate && len(body) < len(call.Body.Data) && hasPrompt(call.Body.Data) && !hasPrompt(body) {
		return apierror.Forbidden("field_not_allowed", "The field \"input_ids\" is not allowed here, because of --steering. Send the prompt as text, or as a trusted client.", "input_ids")
	}
	if len(call.Config.DropSystemLines) > 0 && call.Client.Endpoint.CBR != cbr.Other {
		body = bodyfilter.DropSystemLines(body, call.Config.DropSystemLines)
	}
	if len(body) > 0 && &body[0] != &call.Body.Data[0] {
		return call.Body.Replace(body)
	}
	return nil
}

// hasPrompt reports whether a body for /generate has a prompt, as text or as tokens.
func hasPrompt(body []byte) bool {
	prompts, _ := bodyfilter.Find(body, "text", "inputs", "input_ids") // the filter has accepted the syntax
	return len(prompts) > 0
}

// filterRules are the rules for this request, nil for none.
func (cl *Caller) filterRules(c *Client) *bodyfilter.Rules {
	var r bodyfilter.Rules
	if !cl.Trusted {
		r.Strip, r.Refuse = c.Config.Steering.Strip, c.Config.Steering.Refuse
	}
	if cl.Tenant != nil && cl.Tenant.CacheSalt != "" && c.Endpoint.AcceptsCacheSalt() {
		r.Set = append(r.Set, bodyfilter.Member{Name: "cache_salt", Value: cl.Tenant.CacheSalt})
	}
	// The engine stores the response under this id, from which any node can tell the tenant that owns it.
	if cl.Tenant != nil && c.Endpoint.CBR == cbr.Responses {
		r.Set = append(r.Set, bodyfilter.Member{Name: "request_id", Value: stored.NewID(c.Config.Key, cl.Name())})
	}
	if len(r.Strip) == 0 && len(r.Refuse) == 0 && len(r.Set) == 0 {
		return nil
	}
	return &r
}

// GuardTransfers returns the request without an untrusted client's transfer fields and routing
// headers, whatever Config.Steering says. One such field can stop an engine that has a KV connector,
// or make it answer from another client's cache. The error is an *apierror.Error.
func (cl *Caller) GuardTransfers(c *Client, out attempt.Request) (attempt.Request, error) {
	if cl.Trusted {
		return out, nil
	}
	if !c.Config.Steering.Headers { // else PrepareHeader has done it
		out.Header = maps.Clone(out.Header)
		bodyfilter.StripHeaders(out.Header)
		cl.setPriority(out.Header, c.Config.EnginePriority)
	}
	if c.IsForm() {
		if err := checkFormForTransfers(out.Body, c.FormBoundary()); err != nil {
			return out, err
		}
	}
	var err error
	out.Body, err = kvtransfer.StripFields(out.Body)
	return out, apierror.FromFilter(err)
}

// checkFormForTransfers refuses a form that may have transfer fields. vLLM reads the form field
// vllm_xargs as JSON.
func checkFormForTransfers(body []byte, boundary string) error {
	spans, allowed := form.Fields(body, boundary, "vllm_xargs")
	for _, span := range spans {
		allowed = allowed && !kvtransfer.HasFields(body[span[0]:span[1]])
	}
	if allowed {
		return nil
	}
	return apierror.Forbidden("field_not_allowed",
		"The form has transfer parameters in vllm_xargs, or a part that engines may parse differently. Leave it out.", "vllm_xargs")
}
