package proxy

import (
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/router"
	"kvca/state/cbr"
)

// noteOutcome tells the pool and the trace what an attempt's status, or the lack of one, shows.
func (x *admission) noteOutcome(o *attempt.Outcome) {
	o.Unfit = o.Response != nil && x.noteRefusal(o.Source, o.Response)
	o.EndSpan(x.span)
}

// noteHeaders takes an answer whose body is about to be scanned. One that is not streamed begins for
// the router here.
func (x *admission) noteHeaders(a *answer.Scanner) {
	x.result.Streamed = a.Events
	if a.Success && x.client.endpoint.style == apierror.Responses { // a client may leave and ask for it again
		a.OnResponseID = x.noteResponseID
		a.WantsStatus = x.routing.parsed.Background || x.client.endpoint.hasResponseID
	}
	if a.Events == x.routing.request.Unstreamed || x.routing.parsed.Background && !a.Events {
		x.ticket.IgnoreTimes()
	}
	if a.Success && !a.Events {
		x.ticket.Begin()
	}
}

// noteResponseID remembers where a response is stored, before the client gets its id.
func (x *admission) noteResponseID(id string) {
	if x.unknownSource {
		x.p.responses.Put(id, "", x.caller.name())
		return
	}
	x.p.responses.Put(id, x.ticket.Backend.ID, x.caller.name())
	x.ticket.NameResponse(responseKey(x.cfg.Key, id))
	if x.routing.parsed.Background && x.client.endpoint.computes {
		x.holdJob(id)
	}
}

// noteOpening limits the answer's pauses from its opening on, where the limit on the first output ends.
func (x *admission) noteOpening(o *attempt.Outcome) {
	if o.Answer.Opened() {
		backend.LimitPauses(o.RawBody, x.cfg.StreamIdle)
	}
	if o.Answer.WritesUnseen() && !o.DecodeLeg { // a decode engine sends the role also if its transfer has failed
		x.ticket.EndPrefill()
	}
}

// noteOutput tells the router and the pool once the backend has begun a successful response. An error event in
// place of the first output is a refusal.
func (x *admission) noteOutput(o *attempt.Outcome) {
	a := o.Answer
	if !a.HadOutput() && o.Cause == backend.UnknownCause {
		o.Cause = a.Cause
		x.noteCause(o)
	}
	x.noteOpening(o)
	if x.begun || !a.HadOutput() {
		return
	}
	x.begun = true
	x.result.FirstByte = time.Since(x.result.Began)
	x.ticket.Begin()
	if o.Answer.Events {
		x.writingSince = x.p.readTrialLoad(x.ticket.Backend, 0)
	}
	if !x.unknownSource {
		backend.MarkOutput(o.RawBody)
	}
	if b := x.servingBackend(); b != nil {
		x.noteServed(b)
	}
}

// servingBackend is the backend whose answer the client gets; nil if that is unknown or removed.
func (x *admission) servingBackend() *backend.Backend {
	if x.unknownSource {
		return nil
	}
	return x.p.pool.Of(x.ticket.Backend)
}

// reportToBreaker tells the breaker of the ticket's backend how the request went.
func (x *admission) reportToBreaker(f backend.Failure) {
	if b := x.servingBackend(); b != nil {
		b.ReportEnd(f, x.routing.origin())
	}
}

// reportSuccess closes the backend's breaker. An engine that can't compute may still count tokens,
// so such an answer leaves the count of failures alone.
func (x *admission) reportSuccess() {
	if x.client.endpoint.computes {
		x.reportToBreaker(backend.NoFailure)
	}
}

// countUsage passes the engine's token counts to the request's record and to metrics, if it has reported any.
func (x *admission) countUsage(a *answer.Scanner) (u answer.Usage, reported bool) {
	if u, reported = a.Usage(); !reported {
		return u, false
	}
	if a.PrefillUsage.Prompt > 0 { // to some decode engines all that they received is cached
		u.Cached = min(a.PrefillUsage.Cached, u.Prompt)
	}
	x.result.PromptTokens, x.result.CachedTokens, x.result.OutputTokens = u.Prompt, u.Cached, u.Completion
	x.p.metrics.usage(x.routing.parsed.Model, u)
	return u, true
}

// learnUsage is countUsage for a whole answer, whose counts also teach the router and the KV index.
func (x *admission) learnUsage(o *attempt.Outcome) {
	e, a := x.client.endpoint, &o.Answer.Scanner
	u, reported := x.countUsage(a)
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(x.routing.parsed.Model).Inc()
		}
		return
	}
	if !x.isMeasuredBy(a) || x.unknownSource {
		return
	}
	if o.DecodeLeg { // the cached tokens are not this engine's
		x.ticket.Observe(u.Prompt, -1)
		return
	}
	if !e.native || u.Cached >= 0 { // Ollama may count only what it computed
		x.ticket.Observe(u.Prompt, u.Cached)
	}
	x.ticket.ObservePrefill(a.Prefill())
	x.query.Observe(x.ticket, u.Prompt, u.Cached)
}

// isMeasuredBy reports whether the answer's counts are of work that the request has had done. A stored
// response repeats old counts, and a queued one has none yet.
func (x *admission) isMeasuredBy(a *answer.Scanner) bool {
	return x.routing.request.Work != router.WorkNone && !(a.WantsStatus && a.ResponseStatus() == answer.Running)
}

// learnOutput tells the router and the limiter the length of a whole answer.
func (x *admission) learnOutput(a *answer.Scanner) {
	if x.routing.request.Work != router.WorkAnswer || !x.isMeasuredBy(a) {
		return
	}
	x.answeredEmpty = a.LacksText() && x.routing.request.MaxOutputTokens != 1
	if tokens := a.OutputTokens(x.routing.parsed.Choices); tokens > 0 {
		x.ticket.ObserveOutput(tokens)
		if x.caller.admitted {
			x.p.services.Limiter.LearnAnswer(x.caller.tenant, x.routing.askedAnswer(), tokens)
		}
	}
}
