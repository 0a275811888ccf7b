package feedback

import (
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/router"
	"kvca/state/cbr"
)

// ChargeUsage charges the tenant for an answer, whole or cut off: what the engine reported, or else the
// estimate and a token for each event.
func (f *Reporter) ChargeUsage(a *answer.Scanner) {
	if u, reported := a.Usage(); reported {
		f.Call.Record.Charged = u.Prompt + max(u.Completion, 0)
	} else {
		f.Call.Record.Charged = f.Prompt.EstimateTokens() + a.Chunks
	}
}

// CountUsage passes the engine's token counts to the request's record and to metrics, if it has reported any.
func (f *Reporter) CountUsage(a *answer.Scanner) (u answer.Usage, reported bool) {
	if u, reported = a.Usage(); !reported {
		return u, false
	}
	if a.PrefillUsage.Prompt > 0 { // to some decode engines all that they received is cached
		u.Cached = min(a.PrefillUsage.Cached, u.Prompt)
	}
	f.Call.Record.PromptTokens, f.Call.Record.CachedTokens, f.Call.Record.OutputTokens = u.Prompt, u.Cached, u.Completion
	f.Call.Env.Metrics.CountUsage(f.Prompt.Parsed.Model, u)
	return u, true
}

// LearnUsage is CountUsage for a whole answer, whose counts also teach the router and the KV index.
func (f *Reporter) LearnUsage(o *attempt.Outcome) {
	e, a := f.Call.Client.Endpoint, &o.Answer.Scanner
	u, reported := f.CountUsage(a)
	if !reported {
		if e.Computes && e.CBR != cbr.Other {
			f.Call.Env.Metrics.NoUsage.WithLabelValues(f.Prompt.Parsed.Model).Inc()
		}
		return
	}
	if !f.isMeasuredBy(a) || f.HasUnknownSource() {
		return
	}
	if o.DecodeLeg { // the cached tokens are not this engine's
		f.Grant.Ticket.Observe(u.Prompt, -1)
		return
	}
	if !e.Native || u.Cached >= 0 { // Ollama may count only what it computed
		f.Grant.Ticket.Observe(u.Prompt, u.Cached)
	}
	f.Grant.Ticket.ObservePrefill(a.Prefill())
	f.Grant.Query.Observe(f.Grant.Ticket, u.Prompt, u.Cached)
}

// isMeasuredBy reports whether the answer's counts are of work that the request has had done. A stored
// response repeats old counts, and a queued one has none yet.
func (f *Reporter) isMeasuredBy(a *answer.Scanner) bool {
	return f.Prompt.Request.Work != router.WorkNone && !(a.WantsStatus && a.ResponseStatus() == answer.Running)
}

// LearnOutput tells the router and the limiter the length of a whole answer.
func (f *Reporter) LearnOutput(a *answer.Scanner) {
	if f.Prompt.Request.Work != router.WorkAnswer || !f.isMeasuredBy(a) {
		return
	}
	f.Call.Record.Empty = a.LacksText() && f.Prompt.Request.MaxOutputTokens != 1
	if tokens := a.OutputTokens(f.Prompt.Parsed.Choices); tokens > 0 {
		f.Grant.Ticket.ObserveOutput(tokens)
		if f.Prompt.HasPermit {
			f.Call.Env.Limiter.LearnAnswer(f.Call.Caller.Tenant, f.Prompt.AskedAnswer(), tokens)
		}
	}
}
