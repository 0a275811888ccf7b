package proxy

import (
	"cmp"
	"crypto/rand"
	"net/http"
	"net/url"
	"slices"

	"kvca/proxy/kvindex/kvlookup"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/relay"
	"kvca/proxy/tenant"
	"kvca/router/plan"
	"kvca/state/cbr"
)

// explanation is a decision, with the KV index's accuracy for each backend that it covers.
type explanation struct {
	plan.Decision
	CachedTokens map[string]kvlookup.Predictions `json:"cached_tokens,omitempty"`
	// Room is how many more requests the model's backends take before requests wait; nil without a
	// queue.
	Room *int `json:"room,omitempty"`
	// Note says why a real request may get another decision.
	Note string `json:"note,omitempty"`
}

// explain is the entry point for a dry run. It responds with the routing decision that the
// request's body would get.
func (c *AdminConfig) explain(w http.ResponseWriter, r *http.Request) {
	dry := new(request)
	dry.open(&c.Proxy.stages, c.Proxy.config(), intake.Arrival{Request: r, ResponseHeader: w.Header(), Upload: http.NewResponseController(w), DryRun: true})
	answer := func() error {
		e, err := dry.explain(r.URL.Query())
		if err != nil {
			return err
		}
		c.Proxy.addHealthReasons(e.Candidates)
		if c.KVIndex != nil {
			e.CachedTokens = c.KVIndex.Predictions(dry.model.prompt.CurrentBackends())
		}
		apierror.WriteJSON(w, http.StatusOK, e)
		return nil
	}
	dry.serve(answer, func(err error) { apierror.From(err).Write(w, apierror.OpenAI, dry.call.Client.ID) })
}

// explain runs the stages up to the decision, for the endpoint and the tenant that the query names.
func (r *request) explain(query url.Values) (e explanation, err error) {
	c, p := &r.call, &r.model.prompt
	path := cmp.Or(query.Get("endpoint"), cbr.Chat.String())
	c.Client.Endpoint = c.Config.Endpoints[path]
	if c.Client.Endpoint == nil {
		return e, apierror.BadRequest("unknown_endpoint", "There is no endpoint "+apierror.Quote(path)+": use a path of the client API, such as /v1/completions.", "endpoint")
	}
	c.Caller.Tenant, e.Note = explainedTenant(c, query.Get("tenant"))
	if c.Caller.Tenant != nil {
		c.Caller.HasKey, c.Caller.Trusted = true, c.Caller.Tenant.Trusted
	}
	if err := r.readPrompt(); err != nil {
		return e, err
	}
	r.model.booker.Open(p, &r.past)
	e.Decision, e.Room, err = r.model.booker.Explain()
	if err != nil {
		return e, relay.ClientError(p, err)
	}
	e.PrefixChange = p.PrefixChange
	return e, nil
}

// tenantLister is implemented by Tenants that can be searched by name.
type tenantLister interface {
	Tenants() []*tenant.Tenant
}

// explainedTenant returns the tenant of that name, or a stand-in, or nil. The note says why a real
// request may get another decision.
func explainedTenant(c *intake.Call, name string) (t *tenant.Tenant, note string) {
	var all []*tenant.Tenant
	if lister, ok := c.Env.CurrentTenants().(tenantLister); ok {
		all = lister.Tenants()
	}
	if i := slices.IndexFunc(all, func(t *tenant.Tenant) bool { return t.Name == name }); i >= 0 {
		t = all[i]
	}
	isSalted := len(all) > 0 && !c.Config.ShareCaches || t != nil && t.CacheSalt != ""
	switch {
	// This applies even without a name, since the body may have a tenant's salt.
	case isSalted && accessOf(c.Client.Request) != fullAccess:
		stranger := *cmp.Or(t, &tenant.Tenant{Trusted: true})
		stranger.Name = rand.Text() // a new name has no sessions or earlier turns
		stranger.CacheSalt = rand.Text()
		return &stranger, "Matches and sessions are left out: tenants have cache salts, and this caller has only read access. Use the token of --admin-token-file, or without one the node's own host."
	case t == nil && name != "":
		return &tenant.Tenant{Name: name}, "The keys file has no tenant of this name, so no tenant's settings apply."
	case t == nil && isSalted:
		return nil, "Each tenant has its own cache: specify one with --tenant, ?tenant=NAME or the dashboard's field Tenant, to see what is cached for it."
	}
	return t, ""
}
