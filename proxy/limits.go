package proxy

import (
	"net/http"
	"time"

	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/tenant"
	"kvca/router"
)

// checkLimits books the request against its tenant's limits, once for each model. Only the engine counts tokens, so it
// books an estimate of the prompt and the answer, which releasePermit corrects.
func (x *admission) checkLimits() error {
	cl, limiter := &x.caller, x.p.services.Limiter
	if cl.tenant == nil || limiter == nil || cl.admitted || x.dryRun {
		return nil
	}
	r := &x.routing
	model := r.parsed.Model
	if adapter := r.request.Model; adapter != model && len(r.models.limitedNames(adapter)) > 0 {
		model = adapter
	}
	tokens := r.estimateTokens()
	if r.request.Work == router.WorkAnswer {
		tokens += limiter.ExpectedTokens(cl.tenant, r.askedAnswer())
	}
	permit, refusal := limiter.Move(x.client.r.Context(), cl.permit, cl.tenant, model, r.models.limitedNames, tokens)
	if refusal != nil {
		return &apierror.Error{
			Status: http.StatusTooManyRequests, Code: "rate_limit_exceeded", RetryAfter: int(refusal.RetryAfter / time.Second),
			Message: "The limit of " + limitNames[refusal.Why] + " is reached for this key. Try again later.",
		}
	}
	cl.permit, cl.admitted = permit, true
	return nil
}

// limitNames are the kinds of limits as error messages name them.
var limitNames = map[string]string{
	"requests": "requests a second", "tokens": "tokens a second", "concurrency": "requests at the same time",
}

// bytesPerToken is that of English text in the large vocabularies.
const bytesPerToken = 4

// estimateTokens estimates the request's tokens from its prefill work.
func (r *routing) estimateTokens() int64 {
	if !r.client.endpoint.computes {
		return 1
	}
	return max(r.request.Bytes/bytesPerToken, 1)
}

// askedAnswer describes the answer that the request asks for.
func (r *routing) askedAnswer() tenant.Answer {
	return tenant.Answer{Model: r.parsed.Model, MaxTokens: r.parsed.MaxOutputTokens, Choices: r.parsed.Choices}
}

// chargeUsage charges the tenant for an answer, whole or cut off: what the engine reported, or else the
// estimate and a token for each event.
func (x *admission) chargeUsage(a *answer.Scanner) {
	if u, reported := a.Usage(); reported {
		x.caller.charged = u.Prompt + max(u.Completion, 0)
	} else {
		x.caller.charged = x.routing.estimateTokens() + a.Chunks
	}
}

// releasePermit replaces the estimate by what the request was charged, which is nothing unless an engine
// has worked on it, and ends its part in the tenant's limits.
func (x *admission) releasePermit() {
	defer x.caller.permit.Close()
	x.caller.permit.Settle(x.caller.charged)
}
