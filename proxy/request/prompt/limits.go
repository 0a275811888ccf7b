package prompt

import (
	"cmp"
	"net/http"
	"time"

	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/tenant"
	"kvca/router/query"
)

// checkLimits books the request against its tenant's limits, once for each model. Only the engine counts tokens, so it
// books an estimate of the prompt and the answer, which the call corrects when it is closed.
func (r *reader) checkLimits() error {
	cl, limiter := &r.Call.Caller, r.Call.Env.Limiter
	if cl.Tenant == nil || limiter == nil || r.HasPermit || r.Call.DryRun {
		return nil
	}
	request := tenant.Request{Tenant: cl.Tenant, Person: cl.Person, Model: r.limitedModel(), Aliases: r.models.limitedNames, Tokens: expectTokens(r.Prompt)}
	permit, refusal := limiter.Book(r.client.Request.Context(), cl.Permit, request)
	if refusal != nil {
		return &apierror.Error{
			Status: http.StatusTooManyRequests, Code: "rate_limit_exceeded", RetryAfter: int(refusal.RetryAfter / time.Second),
			Message: "The limit of " + limitNames[refusal.Why] + " is reached for " + describeScope(refusal.Scope, cl, request.Model) + ". Try again later.",
		}
	}
	cl.Permit = permit
	r.HasPermit = true
	return nil
}

// describeScope says whose limit has rejected a caller's request for a model.
func describeScope(scope tenant.Scope, cl *intake.Caller, model string) string {
	ofTenant := "the tenant " + apierror.Quote(cl.Name())
	switch {
	case scope == tenant.TenantScope:
		return ofTenant + " as a whole"
	case scope == tenant.ModelScope:
		return ofTenant + " on the model " + apierror.Quote(model)
	case cl.PersonName != "":
		return "the user " + apierror.Quote(cl.PersonName)
	case cl.Person != 0:
		return "this key"
	}
	return "the unidentified clients of " + ofTenant + ", which count as one user"
}

// limitedModel returns the model whose limits hold for the request. That is its adapter or its own model if the tenant
// has limits for these, and else the first other served name of its model that has any.
func (r *reader) limitedModel() string {
	m, model := &r.models, r.Parsed.Model
	if adapter := r.Request.Model; adapter != model && len(m.limitedNames(adapter)) > 0 {
		return adapter
	}
	var other string
	for name := range r.Call.Caller.Tenant.PerModel {
		switch listed := m.ListedName(name); {
		case listed == model:
			return model
		case m.pool.MainName(listed) == m.pool.MainName(model) && (other == "" || listed < other):
			other = listed
		}
	}
	return cmp.Or(other, model)
}

// expectTokens returns what a tenant's request books when it begins.
func expectTokens(p *Prompt) tenant.Tokens {
	t, env := p.Call.Caller.Tenant, p.Call.Env
	tokens := tenant.Tokens{Total: p.EstimateTokens()}
	if len(t.CachedTokenWeights) > 0 && !p.Request.SkipsCache {
		tokens.Cached = int64(env.Router.CachedShare(&p.Request, p.Backends) * float64(tokens.Total))
	}
	if p.Request.Work == query.WorkAnswer {
		tokens.Total += env.Limiter.ExpectedTokens(t, p.AskedAnswer())
	}
	return tokens
}

// limitNames are the kinds of limits as error messages name them.
var limitNames = map[string]string{
	"requests": "requests per second", "tokens": "tokens per second", "concurrency": "concurrent requests",
}

// bytesPerToken is that of English text in the large vocabularies.
const bytesPerToken = 4
