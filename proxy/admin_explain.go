package proxy

import (
	"cmp"
	"errors"
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/kvlookup"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/state/cbr"
)

// explain answers what would be decided now for a request's body. It sends,
// books and learns nothing.
func (a *admin) explain(w http.ResponseWriter, r *http.Request) {
	decision, err := a.decide(w, r)
	switch {
	case errors.Is(err, errClientGone):
	case err != nil:
		apierror.From(err).Write(w, apierror.OpenAI, requestID(r.Header))
	default:
		apierror.WriteJSON(w, http.StatusOK, decision)
	}
}

// explanation is a decision, with the KV index's accuracy for each backend that it covers.
type explanation struct {
	router.Decision
	CachedTokens map[string]kvlookup.Predictions `json:"cached_tokens,omitempty"`
}

// decide runs a request's stages up to the decision.
func (a *admin) decide(w http.ResponseWriter, r *http.Request) (*explanation, error) {
	path := cmp.Or(r.URL.Query().Get("endpoint"), cbr.Chat.String())
	x := a.Proxy.newExchange(w, r)
	defer x.releaseBuffers()
	if x.client.endpoint = x.cfg.endpoints[path]; x.client.endpoint == nil {
		return nil, apierror.BadRequest("unknown_endpoint", "There is no endpoint "+apierror.Quote(path)+": use a path of the client API, such as /v1/completions.", "endpoint")
	}
	if name := r.URL.Query().Get("tenant"); name != "" { // sessions are kept apart by this name
		x.caller.tenant = &tenant.Tenant{Name: name}
	}
	if err := runStages(x.readBody, x.filterBody, x.identify); err != nil {
		return nil, err
	}
	x.lookupKVIndex(true)
	x.routing.excludeAvoided()
	decision, err := a.Proxy.router.Explain(&x.routing.request, x.routing.backends)
	if err != nil {
		return nil, x.upstreamError(err)
	}
	decision.PrefixChange = a.Proxy.prefixChanges.explain(&x.routing)
	e := &explanation{Decision: decision}
	if a.KVIndex != nil {
		e.CachedTokens = a.KVIndex.Predictions(x.routing.backends)
	}
	return e, nil
}
