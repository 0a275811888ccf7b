package proxy

import (
	"net/http"
	"time"
)

// admit books the request against its tenant's limits, once. Only the engine counts tokens, so it
// books an estimate, which settle corrects.
func (x *exchange) admit() error {
	who, limiter := &x.caller, x.p.services.Limiter
	if who.tenant == nil || limiter == nil || who.admitted {
		return nil
	}
	permit, refusal := limiter.Admit(x.client.r.Context(), who.tenant, x.routing.parsed.Model, x.cfg.otherNames, x.routing.guess())
	if refusal != nil {
		return &apiError{
			status: http.StatusTooManyRequests, code: "rate_limit_exceeded", retryAfter: int(refusal.RetryAfter / time.Second),
			message: "The limit of " + limitNames[refusal.Why] + " is reached for this key. Try again later.",
		}
	}
	who.permit, who.admitted = permit, true
	return nil
}

// limitNames are the kinds of limits for people.
var limitNames = map[string]string{
	"requests": "requests a second", "tokens": "tokens a second", "concurrency": "requests at the same time",
}

// bytesPerToken is that of English text in the large vocabularies.
const bytesPerToken = 4

// guess estimates the request's tokens from its prefill work.
func (r *routing) guess() int64 {
	if !r.client.endpoint.computes {
		return 1
	}
	return max(r.request.Bytes/bytesPerToken, 1)
}

// settle charges the tenant for an answer, whole or cut off: what the engine reported, or else the
// estimate and a token for each event. It returns the engine's report.
func (x *exchange) settle(a *answer) (u usage, reported bool) {
	a.watch.end()
	if u, reported = a.watch.usage(); reported {
		x.caller.permit.Settle(u.prompt + max(u.completion, 0))
	} else {
		x.caller.permit.Settle(x.routing.guess() + a.watch.chunks)
	}
	return u, reported
}
