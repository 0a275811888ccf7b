package proxy

import (
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/router"
	"kvca/state/cbr"
)

// chargeUsage charges the tenant for an answer, whole or cut off: what the engine reported, or else the
// estimate and a token for each event.
func (f *reporter) chargeUsage(a *answer.Scanner) {
	if u, reported := a.Usage(); reported {
		f.call.record.charged = u.Prompt + max(u.Completion, 0)
	} else {
		f.call.record.charged = f.prompt.estimateTokens() + a.Chunks
	}
}

// countUsage passes the engine's token counts to the request's record and to metrics, if it has reported any.
func (f *reporter) countUsage(a *answer.Scanner) (u answer.Usage, reported bool) {
	if u, reported = a.Usage(); !reported {
		return u, false
	}
	if a.PrefillUsage.Prompt > 0 { // to some decode engines all that they received is cached
		u.Cached = min(a.PrefillUsage.Cached, u.Prompt)
	}
	f.call.record.PromptTokens, f.call.record.CachedTokens, f.call.record.OutputTokens = u.Prompt, u.Cached, u.Completion
	f.call.env.metrics.countUsage(f.prompt.parsed.Model, u)
	return u, true
}

// learnUsage is countUsage for a whole answer, whose counts also teach the router and the KV index.
func (f *reporter) learnUsage(o *attempt.Outcome) {
	e, a := f.call.client.endpoint, &o.Answer.Scanner
	u, reported := f.countUsage(a)
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			f.call.env.metrics.noUsage.WithLabelValues(f.prompt.parsed.Model).Inc()
		}
		return
	}
	if !f.isMeasuredBy(a) || f.hasUnknownSource() {
		return
	}
	if o.DecodeLeg { // the cached tokens are not this engine's
		f.grant.ticket.Observe(u.Prompt, -1)
		return
	}
	if !e.native || u.Cached >= 0 { // Ollama may count only what it computed
		f.grant.ticket.Observe(u.Prompt, u.Cached)
	}
	f.grant.ticket.ObservePrefill(a.Prefill())
	f.grant.query.Observe(f.grant.ticket, u.Prompt, u.Cached)
}

// isMeasuredBy reports whether the answer's counts are of work that the request has had done. A stored
// response repeats old counts, and a queued one has none yet.
func (f *reporter) isMeasuredBy(a *answer.Scanner) bool {
	return f.prompt.request.Work != router.WorkNone && !(a.WantsStatus && a.ResponseStatus() == answer.Running)
}

// learnOutput tells the router and the limiter the length of a whole answer.
func (f *reporter) learnOutput(a *answer.Scanner) {
	if f.prompt.request.Work != router.WorkAnswer || !f.isMeasuredBy(a) {
		return
	}
	f.call.record.empty = a.LacksText() && f.prompt.request.MaxOutputTokens != 1
	if tokens := a.OutputTokens(f.prompt.parsed.Choices); tokens > 0 {
		f.grant.ticket.ObserveOutput(tokens)
		if f.prompt.hasPermit {
			f.call.env.Limiter.LearnAnswer(f.call.caller.tenant, f.prompt.askedAnswer(), tokens)
		}
	}
}
