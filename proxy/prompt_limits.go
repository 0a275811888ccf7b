package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/tenant"
	"kvca/router"
)

// checkLimits books the request against its tenant's limits, once for each model. Only the engine counts tokens, so it
// books an estimate of the prompt and the answer, which the call corrects when it is closed.
func (r *promptReader) checkLimits() error {
	cl, limiter := &r.call.caller, r.call.env.Limiter
	if cl.tenant == nil || limiter == nil || r.hasPermit || r.call.dryRun {
		return nil
	}
	model := r.parsed.Model
	if adapter := r.request.Model; adapter != model && len(r.models.limitedNames(adapter)) > 0 {
		model = adapter
	}
	tokens := r.estimateTokens()
	if r.request.Work == router.WorkAnswer {
		tokens += limiter.ExpectedTokens(cl.tenant, r.askedAnswer())
	}
	permit, refusal := limiter.Move(r.client.r.Context(), cl.permit, cl.tenant, model, r.models.limitedNames, tokens)
	if refusal != nil {
		return &apierror.Error{
			Status: http.StatusTooManyRequests, Code: "rate_limit_exceeded", RetryAfter: int(refusal.RetryAfter / time.Second),
			Message: "The limit of " + limitNames[refusal.Why] + " is reached for this key. Try again later.",
		}
	}
	cl.permit = permit
	r.hasPermit = true
	return nil
}

// limitNames are the kinds of limits as error messages name them.
var limitNames = map[string]string{
	"requests": "requests a second", "tokens": "tokens a second", "concurrency": "requests at the same time",
}

// bytesPerToken is that of English text in the large vocabularies.
const bytesPerToken = 4

// estimateTokens estimates the request's tokens from its prefill work.
func (p *modelPrompt) estimateTokens() int64 {
	if !p.call.client.endpoint.computes {
		return 1
	}
	return max(p.request.Bytes/bytesPerToken, 1)
}

// askedAnswer describes the answer that the request asks for.
func (p *modelPrompt) askedAnswer() tenant.Answer {
	return tenant.Answer{Model: p.parsed.Model, MaxTokens: p.parsed.MaxOutputTokens, Choices: p.parsed.Choices}
}
