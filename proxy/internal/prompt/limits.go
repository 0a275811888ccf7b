package prompt

import (
	"net/http"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/tenant"
	"kvca/router"
)

// checkLimits books the request against its tenant's limits, once for each model. Only the engine counts tokens, so it
// books an estimate of the prompt and the answer, which the call corrects when it is closed.
func (r *reader) checkLimits() error {
	cl, limiter := &r.Call.Caller, r.Call.Env.Limiter
	if cl.Tenant == nil || limiter == nil || r.HasPermit || r.Call.DryRun {
		return nil
	}
	model := r.Parsed.Model
	if adapter := r.Request.Model; adapter != model && len(r.models.limitedNames(adapter)) > 0 {
		model = adapter
	}
	tokens := r.EstimateTokens()
	if r.Request.Work == router.WorkAnswer {
		tokens += limiter.ExpectedTokens(cl.Tenant, r.AskedAnswer())
	}
	permit, refusal := limiter.Move(r.client.Request.Context(), cl.Permit, cl.Tenant, model, r.models.limitedNames, tokens)
	if refusal != nil {
		return &apierror.Error{
			Status: http.StatusTooManyRequests, Code: "rate_limit_exceeded", RetryAfter: int(refusal.RetryAfter / time.Second),
			Message: "The limit of " + limitNames[refusal.Why] + " is reached for this key. Try again later.",
		}
	}
	cl.Permit = permit
	r.HasPermit = true
	return nil
}

// limitNames are the kinds of limits as error messages name them.
var limitNames = map[string]string{
	"requests": "requests a second", "tokens": "tokens a second", "concurrency": "requests at the same time",
}

// bytesPerToken is that of English text in the large vocabularies.
const bytesPerToken = 4

// EstimateTokens estimates the request's tokens from its prefill work.
func (p *Prompt) EstimateTokens() int64 {
	if !p.Call.Client.Endpoint.Computes {
		return 1
	}
	return max(p.Request.Bytes/bytesPerToken, 1)
}

// AskedAnswer describes the answer that the request asks for.
func (p *Prompt) AskedAnswer() tenant.Answer {
	return tenant.Answer{Model: p.Parsed.Model, MaxTokens: p.Parsed.MaxOutputTokens, Choices: p.Parsed.Choices}
}
