package proxy

import (
	"cmp"
	"io"
	"net/http"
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
	o.Refused = o.Response != nil && x.noteRefusal(o.Source, o.Response)
	x.noteFailure(o)
}

// noteFailure is the part of noteOutcome that does not look at the response.
func (x *admission) noteFailure(o *attempt.Outcome) {
	o.EndSpan(x.span)
	if o.Failure != backend.NoFailure && (o.Err == nil || x.client.r.Context().Err() == nil) {
		o.Source.ReportEnd(o.Failure, x.routing.origin())
	}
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

// noteOutput tells the router and the pool once the backend has begun a successful response. It limits
// the answer's pauses from its opening on, where the limit on the first output ends. An error event in
// place of the first output is a refusal.
func (x *admission) noteOutput(o *attempt.Outcome) {
	if !x.begun && o.Cause == backend.UnknownCause {
		o.Cause = o.Answer.Cause
		x.noteCause(o)
	}
	if !x.opened && o.Answer.Opened() {
		x.opened = true
		backend.LimitPauses(o.RawBody, x.cfg.StreamIdle)
	}
	if x.begun || !o.Answer.Began() {
		return
	}
	x.begun = true
	x.result.FirstByte = time.Since(x.result.Began)
	x.ticket.Begin()
	if !x.unknownSource {
		backend.MarkOutput(o.RawBody)
	}
	if b := x.servingBackend(); b != nil {
		b.ReportBegin()
	}
}

// noteClientLeft reports whether the client has left before the answer's end, and then charges what it
// got. If it has left later, the answer counts as ended. writeErr is that of the last write to it.
func (x *admission) noteClientLeft(a *answer.Reader, writeErr error) bool {
	gone := x.client.hasLeft()
	if (writeErr != nil || gone && !a.Delivered()) && !a.Failed { // clients leave at an error event, which still counts
		if a.Success {
			x.chargeUsage(&a.Scanner)
		}
		x.result.Chunks = a.Chunks
		x.result.Abandoned = true
		return true
	}
	if gone || writeErr != nil {
		a.Err = io.EOF
	}
	return false
}

// noteEnd learns from an answer that has ended; err is io.EOF unless it broke. It returns the client's
// error for an answer that is not whole, and else nil.
func (x *admission) noteEnd(a *answer.Scanner, err error) *apierror.Error {
	a.End()
	x.result.Chunks = a.Chunks
	x.noteJobStatus(a)
	if x.begun || a.HadOutput() {
		x.chargeUsage(a)
	}
	switch {
	case err != io.EOF || a.StoppedShort():
		x.p.metrics.brokenStreams.Inc()
		x.result.Broken = true
		if x.client.isCutOff() {
			return shuttingDown()
		}
		x.reportToBreaker(backend.StreamFailure)
		return &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: cmp.Or(stallReason(err), "The backend's stream ended before it was complete.")}
	case a.Failed:
		if a.Cause == backend.UnknownCause || a.Cause == backend.Unavailable && x.begun {
			x.reportToBreaker(backend.StreamFailure)
			x.result.Broken = true
		}
		x.p.metrics.engineErrors.Inc()
	case a.Success:
		x.answered = true
		x.reportSuccess()
		x.learnUsage(a)
		x.learnOutput(a)
	}
	return nil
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

// learnUsage passes the engine's token counts to the router, the KV index and metrics.
func (x *admission) learnUsage(a *answer.Scanner) {
	e, model := x.client.endpoint, x.routing.parsed.Model
	u, reported := a.Usage()
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(model).Inc()
		}
		return
	}
	if a.PrefillUsage.Prompt > 0 { // to some decode engines all that they received is cached
		u.Cached = min(a.PrefillUsage.Cached, u.Prompt)
	}
	x.result.PromptTokens, x.result.CachedTokens, x.result.OutputTokens = u.Prompt, u.Cached, u.Completion
	x.p.metrics.usage(model, u)
	if !x.isMeasuredBy(a) || x.unknownSource {
		return
	}
	if a.DecodeLeg { // the cached tokens are not this engine's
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

// learnOutput tells the router the length of a whole answer.
func (x *admission) learnOutput(a *answer.Scanner) {
	if x.routing.request.Work != router.WorkAnswer || !x.isMeasuredBy(a) {
		return
	}
	x.answeredEmpty = a.LacksText() && x.routing.request.MaxOutputTokens != 1
	if tokens := a.OutputTokens(x.routing.parsed.Choices); tokens > 0 {
		x.ticket.ObserveOutput(tokens)
	}
}
