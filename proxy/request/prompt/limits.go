package prompt

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/tenant"
	"kvca/router/query"
)

// checkLimits counts the request against its tenant's limits, once for each model. Only the engine
// counts tokens, so it reserves an estimate of the prompt and the response, which the call corrects
// when it is closed. With mayWait, a request over a concurrency limit gets no error, and must pass
// AwaitLimits.
func (p *Prompt) checkLimits(mayWait bool) error {
	cl, limiter := &p.Call.Caller, p.Call.Env.Limiter
	if cl.Tenant == nil || limiter == nil || p.HasPermit || p.Call.DryRun {
		return nil
	}
	request := p.limitRequest()
	request.MayWait = mayWait
	var refusal *tenant.Refusal
	cl.Permit, refusal = limiter.Book(p.Call.Client.Request.Context(), cl.Permit, request)
	p.HasPermit = refusal == nil
	p.IsOverLimit = refusal != nil && refusal.MayWait
	if !p.Call.Client.HasRateHeaders { // later, keep-alives may be sending the header
		p.Call.Client.HasRateHeaders = true
		cl.Permit.SetRateHeaders(p.Call.Client.Header)
	}
	if p.HasPermit || p.IsOverLimit {
		return nil
	}
	return p.limitError(refusal)
}

// mayWaitForLimits is false for what would free a resource, and for a WebSocket, which may stay
// open for hours. A request that has failed at one model gets that error rather than wait for
// another.
func (p *Prompt) mayWaitForLimits() bool {
	e := p.Call.Client.Endpoint
	return e.Computes && !e.Socket && !p.Call.UnloadsModel() && p.Call.Record.Attempts == 0 && !p.Call.Config.RejectOverLimit
}

func (p *Prompt) limitRequest() tenant.Request {
	cl := &p.Call.Caller
	return tenant.Request{Tenant: cl.Tenant, Person: cl.Person, Model: p.limitedModel(), Aliases: p.models.limitedNames, Tokens: expectTokens(p)}
}

// ResumeLimits ends tenant.Permit.Pause. If the limits don't admit the request again, it sets
// IsOverLimit.
func (p *Prompt) ResumeLimits(ctx context.Context) {
	p.IsOverLimit = !p.Call.Caller.Permit.Resume(ctx, p.limitRequest)
}

// AwaitLimits waits until the limits admit a request with IsOverLimit. whyEnded returns an error if
// the request must not continue. The other errors are intake.ErrClientGone and a 429 at the
// deadline.
func (p *Prompt) AwaitLimits(ctx context.Context, deadline time.Time, whyEnded func() error) error {
	call := p.Call
	current, keyChanges := call.Caller.Tenant, uint64(0)
	recheck := func() (*tenant.Tenant, error) {
		if changes := call.Env.KeyChanges.Load(); changes != keyChanges {
			found, _ := call.FindTenantAgain() // whyEnded reports a revoked key
			current, keyChanges = cmp.Or(found, current), changes
		}
		return current, whyEnded()
	}
	refusal, err := call.Env.Limiter.Await(ctx, call.Caller.Permit, tenant.Wait{
		Request: p.limitRequest(), Deadline: deadline, Recheck: recheck,
		// The lowest priority gets only half of the budget.
		Bytes: call.Body.Booked, MaxBytes: call.Config.BodyBudget / 4,
	})
	switch {
	case ctx.Err() != nil:
		return intake.ErrClientGone
	case err != nil:
		return err
	case refusal != nil:
		return p.limitError(refusal)
	}
	p.HasPermit, p.IsOverLimit = true, false
	return nil
}

func (p *Prompt) limitError(refusal *tenant.Refusal) error {
	size := map[string]float64{"requests": refusal.Limit.Requests, "tokens": refusal.Limit.Tokens, "concurrency": float64(refusal.Limit.Concurrent)}[refusal.Why]
	seconds := int(refusal.RetryAfter / time.Second)
	return &apierror.Error{
		Status: http.StatusTooManyRequests, Code: "rate_limit_exceeded", RetryAfter: seconds,
		Message: fmt.Sprintf("The limit of %s is reached for %s. The limit is %s. Try again in %d s.", limitNames[refusal.Why],
			describeScope(refusal.Scope, &p.Call.Caller, p.limitedModel()), strconv.FormatFloat(size, 'f', -1, 64), seconds),
	}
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

// limitedModel returns the model whose limits hold for the request. That is its adapter or its own
// model if the tenant has limits for these, and else the first other served name of its model that
// has any.
func (p *Prompt) limitedModel() string {
	m, model := &p.models, p.Parsed.Model
	if adapter := p.Request.Model; adapter != model && len(m.limitedNames(adapter)) > 0 {
		return adapter
	}
	var other string
	for name := range p.Call.Caller.Tenant.PerModel {
		switch listed := m.ListedName(name); {
		case name != model && name == p.NameAtBackend(): // an adapter that is served under a prefix
			return name
		case listed == model:
			return model
		case m.pool.MainName(listed) == m.pool.MainName(model) && (other == "" || listed < other):
			other = listed
		}
	}
	return cmp.Or(other, model)
}

// expectTokens returns what a tenant's request reserves when it begins.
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

// bytesPerToken is typical of English text in the large vocabularies.
const bytesPerToken = 4
