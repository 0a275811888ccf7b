package proxy

import (
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
)

// reporter tells the pool, the router, the KV index and the call's record what one attempt shows. It decides nothing about
// the request.
type reporter struct {
	service *feedbackService
	call    *call
	prompt  *modelPrompt
	grant   *grant
	past    *history
}

// newReporter returns the reporter of the attempt that has the grant.
func (s *feedbackService) newReporter(p *modelPrompt, g *grant, past *history) reporter {
	return reporter{service: s, call: p.call, prompt: p, grant: g, past: past}
}

// noteSent counts an attempt that is sent at a time. The first attempt ends the gateway's own time.
func (f *reporter) noteSent(at time.Time) {
	r := &f.call.record
	f.prompt.recordHashes()
	r.writingSince = f.service.readTrialLoad(f.grant.ticket.Backend, 1)
	r.Attempts++
	if r.Attempts == 1 {
		r.Gateway = at.Sub(r.Began) - r.Queued
		f.call.env.metrics.observeGatewayTime(at.Sub(f.prompt.parsedAt) - r.Queued)
	}
}

// hasUnknownSource reports whether a data plane has sent the request to a backend that the gateway does not know. The answer
// then teaches nothing about a backend.
func (f *reporter) hasUnknownSource() bool { return f.call.record.backend == nil }

// noteOutcome tells the pool and the trace what an attempt's status, or the lack of one, shows.
func (f *reporter) noteOutcome(o *attempt.Outcome) {
	o.Unfit = o.Response != nil && f.noteRefusal(o.Source, o.Response)
	o.EndSpan(f.call.span)
}

// noteHeaders takes an answer whose body is about to be scanned. One that is not streamed begins for
// the router here.
func (f *reporter) noteHeaders(a *answer.Scanner) {
	f.call.record.Streamed = a.Events
	if a.Success && f.call.client.endpoint.style == apierror.Responses { // a client may leave and ask for it again
		a.OnResponseID = f.noteResponseID
		a.WantsStatus = f.prompt.parsed.Background || f.call.client.endpoint.hasResponseID
	}
	if a.Events == f.prompt.request.Unstreamed || f.prompt.parsed.Background && !a.Events {
		f.grant.ticket.IgnoreTimes()
	}
	if a.Success && !a.Events {
		f.grant.ticket.Begin()
	}
}

// noteResponseID remembers where a response is stored, before the client gets its id.
func (f *reporter) noteResponseID(id string) {
	if f.hasUnknownSource() {
		f.call.env.responses.Put(id, "", f.call.caller.name())
		return
	}
	f.call.env.responses.Put(id, f.grant.ticket.Backend.ID, f.call.caller.name())
	f.grant.ticket.NameResponse(responseKey(f.call.cfg.Key, id))
	if f.prompt.parsed.Background && f.call.client.endpoint.computes {
		f.grant.holdJob(f.servingBackend(), id)
	}
}

// noteOpening limits the answer's pauses from its opening on, where the limit on the first output ends.
func (f *reporter) noteOpening(o *attempt.Outcome) {
	if o.Answer.Opened() {
		backend.LimitPauses(o.RawBody, f.call.cfg.StreamIdle)
	}
	if o.Answer.WritesUnseen() && !o.DecodeLeg { // a decode engine sends the role also if its transfer has failed
		f.grant.ticket.EndPrefill()
	}
}

// noteOutput tells the router and the pool once the backend has begun a successful response. An error event in
// place of the first output is a refusal.
func (f *reporter) noteOutput(o *attempt.Outcome) {
	a := o.Answer
	if !a.HadOutput() && o.Cause == backend.UnknownCause {
		o.Cause = a.Cause
		f.noteCause(o)
	}
	f.noteOpening(o)
	if f.call.record.hadOutput || !a.HadOutput() {
		return
	}
	f.call.record.hadOutput = true
	f.call.record.FirstByte = time.Since(f.call.record.Began)
	f.grant.ticket.Begin()
	if o.Answer.Events {
		f.call.record.writingSince = f.service.readTrialLoad(f.grant.ticket.Backend, 0)
	}
	if !f.hasUnknownSource() {
		backend.MarkOutput(o.RawBody)
	}
	if b := f.servingBackend(); b != nil {
		f.noteServed(b)
	}
}

// servingBackend is the backend whose answer the client gets; nil if that is unknown or removed.
func (f *reporter) servingBackend() *backend.Backend {
	if f.hasUnknownSource() {
		return nil
	}
	return f.call.env.Pool.Of(f.grant.ticket.Backend)
}

// reportToBreaker tells the breaker of the ticket's backend how the request went.
func (f *reporter) reportToBreaker(failure backend.Failure) {
	if b := f.servingBackend(); b != nil {
		b.ReportEnd(failure, f.prompt.origin())
	}
}

// reportSuccess closes the backend's breaker. An engine that can't compute may still count tokens,
// so such an answer leaves the count of failures alone.
func (f *reporter) reportSuccess() {
	if f.call.client.endpoint.computes {
		f.reportToBreaker(backend.NoFailure)
	}
}

// noteServed tells the pool that b has begun the request's answer. If b has refused the request before, the gateway's
// addition was at fault.
func (f *reporter) noteServed(b *backend.Backend) {
	b.ReportBegin()
	b.ReportServed(f.prompt.kind())
	if leg := f.grant.ticket.Prefill; leg != nil {
		if prefill := f.call.env.Pool.Of(leg.Backend); prefill != nil {
			prefill.ReportServed(f.prompt.kind())
		}
	}
	switch refuser, hadRank := f.past.additionsRefusedBy(); {
	case refuser != b:
	case hadRank:
		b.ReportRefusedRanks()
	default:
		b.ReportRefusedID()
	}
}

// noteFailure tells the backend's breaker of an attempt that has failed, once. What the gateway's own shutdown has
// ended is no failure.
func (f *reporter) noteFailure(o *attempt.Outcome) {
	failure := o.EngineFailure()
	if failure == backend.NoFailure || o.Reported || o.Source == nil || f.call.client.isCutOff() {
		return
	}
	o.Reported = true
	if f.past.hasMovedOn() && isUnexplained(f.prompt, o) { // the error has followed the request from another engine
		f.service.countFailure(o.Source, failure, f.prompt.origin())
		return
	}
	o.Source.ReportEnd(failure, f.prompt.origin())
}
