package feedback

import (
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/reported"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/retry"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/tokentime"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state/chain"
)

// Reporter reports the results of one attempt to the pool, the router, the KV index and the call's
// record. It decides nothing about the request.
//
// An attempt that succeeds calls NoteSent, NoteOutcome at its status, NoteHeaders, NoteOpening,
// NoteOutput at its first output, and NoteChunk for each piece. At its end come RecordUsage,
// ReportSuccess, LearnOutput, LearnUsage and RecordAccount. One that fails calls NoteFailure, and
// NoteRetry if another follows. A stream opens with its first event that is more than a greeting
// such as response.created.
//
// Ticket.Begin says that the response has begun, so the backend holds the prompt and its prefill is
// over. Ticket.Observe passes the engine's token counts, where -1 is unknown. Ticket.IgnoreTimes
// keeps the request's times out of the router's estimates.
type Reporter struct {
	service     *Service
	Call        *intake.Call
	Prompt      *prompt.Prompt
	Reservation *booking.Reservation
	Past        *retry.History
	// tokensPerEvent is the backend's value at the stream's first chunk, and 0 before it.
	tokensPerEvent float64
	meter          tokentime.Meter
	cut            prompt.Cut
}

// NewReporter returns the reporter of the attempt that has the reservation.
func (s *Service) NewReporter(p *prompt.Prompt, g *booking.Reservation, past *retry.History) Reporter {
	return Reporter{service: s, Call: p.Call, Prompt: p, Reservation: g, Past: past}
}

// NoteSent counts an attempt that is sent at the given time. The first attempt ends the time that
// counts as the gateway's overhead.
func (f *Reporter) NoteSent(at time.Time) {
	r := &f.Call.Record
	f.Prompt.RecordHashes()
	r.WritingSince = f.service.readTrialLoad(f.Reservation.Ticket.Backend, 1)
	r.Sent = max(at.Sub(r.Began), 1) // 0 would mean that it was not sent
	r.LoadsModel = f.service.loads.join(r, f.Reservation.Ticket)
	if b := f.contextBackend(); b != nil {
		b.Contexts.RecordRequest(f.Prompt.Request.Model, f.Prompt.NumCtx(), time.Now())
	}
	r.Pace = f.Reservation.Ticket.UsualPace()
	f.Call.Account.SetUsualPace(r.Pace.Output)
	r.AsksForStream = !f.Prompt.Request.Unstreamed
	r.Choices = f.Prompt.Parsed.Choices
	r.Backlog = f.Reservation.Ticket.Backlog()
	f.meter.NoteSent(at.Sub(r.Began))
	r.Attempts++
	if r.Attempts == 1 {
		r.Gateway = at.Sub(r.Began) - r.Queued
		f.Call.Env.Metrics.ObserveGatewayTime(at.Sub(f.Prompt.ParsedAt) - r.Queued)
	}
	f.Call.Account.Publish(&r.Record)
}

// contextBackend returns the ticket's backend if the request may set or exceed a context there, and
// else nil.
func (f *Reporter) contextBackend() *backend.Backend {
	if !f.Call.Env.Pool.MayCutPrompts() || f.Prompt.Request.Work == query.WorkNone {
		return nil
	}
	return f.servingBackend()
}

// NoteRetry adds an attempt to the record's failed ones, before the request is routed again.
func (f *Reporter) NoteRetry(o *attempt.Outcome) {
	r := &f.Call.Record
	failed := &observe.FailedAttempt{Backend: f.Reservation.Ticket.Backend.ID, Status: o.Status(), Failure: o.FailureName(), Previous: r.Retried}
	if r.Sent > 0 {
		failed.Took = time.Since(r.Began) - r.Sent
	}
	f.service.loads.leave(r)
	r.Retried = failed
	r.Sent = 0
	r.LoadsModel = false
	r.Backlog = 0
	f.Call.Account.Publish(&r.Record)
}

// HasUnknownSource reports whether a data plane has sent the request to a backend that the gateway
// does not know. The response then teaches nothing about a backend.
func (f *Reporter) HasUnknownSource() bool { return f.Call.Record.Backend == nil }

// NoteOutcome reports an attempt's status, or the lack of one, to the pool and the trace.
func (f *Reporter) NoteOutcome(o *attempt.Outcome) {
	f.NoteRefusal(o)
	o.EndSpan(f.Call.Span)
}

// NoteHeaders records a response whose body is about to be scanned.
func (f *Reporter) NoteHeaders(a *answer.Scanner) {
	// A client may leave and ask for it again.
	if a.Success && f.Call.Client.Endpoint.Style == apierror.Responses {
		a.OnResponseID = f.noteResponseID
		a.WantsStatus = f.Prompt.Parsed.Background || f.Call.Client.Endpoint.HasResponseID
	}
	f.noteFraming(a)
}

// noteFraming records whether a response is a stream: as expected at its headers, and again once
// its first bytes have shown that. A non-streaming response begins for the router here.
func (f *Reporter) noteFraming(a *answer.Scanner) {
	f.Call.Record.Streamed = a.Events
	// Times mislead if the response is streamed although the request said otherwise, or the
	// reverse, or if it is only a job's receipt.
	if a.Events == f.Prompt.Request.Unstreamed || f.Prompt.Parsed.Background && !a.Events {
		f.Reservation.Ticket.IgnoreTimes()
	}
	if a.Success && !a.Events {
		f.Reservation.Ticket.Begin()
	}
}

// noteResponseID remembers where a response is stored, before the client gets its id.
func (f *Reporter) noteResponseID(id string) {
	if f.HasUnknownSource() {
		f.Call.Env.Responses.Put(id, "", f.Call.Caller.Name())
		return
	}
	f.Prompt.ShareOwner(id, f.Reservation.Ticket.Backend)
	f.Call.Env.Responses.Put(id, f.Reservation.Ticket.Backend.ID, f.Call.Caller.Name())
	f.Reservation.Ticket.NameResponse(prompt.ResponseKey(f.Call.Config.Key, id))
	if f.Prompt.Parsed.Background && f.Call.Client.Endpoint.Computes {
		f.Reservation.HoldJob(f.servingBackend(), id)
	}
}

// NoteOpening limits the response's pauses from its opening on, where the limit on the first output
// ends.
func (f *Reporter) NoteOpening(o *attempt.Outcome) {
	f.noteFraming(&o.Answer.Scanner)
	if o.Answer.Opened() {
		upstream.LimitPauses(o.RawBody, f.Call.Config.StreamIdle)
	}
	if o.Answer.ShowsFirstToken() {
		f.meter.NoteFirstToken(time.Since(f.Call.Record.Began))
	}
	// A decode engine sends the role even if its transfer has failed.
	if o.Answer.WritesUnseen() && !o.IsDecode {
		f.Reservation.Ticket.EndPrefill()
	}
}

// NoteOutput notifies the router and the pool once the backend has begun a successful response. An
// error event in place of the first output is a rejection.
func (f *Reporter) NoteOutput(o *attempt.Outcome) {
	a := o.Answer
	if !a.HadOutput() && o.Cause == dialect.UnknownCause {
		o.Cause = a.Cause
		f.NoteCause(o)
	}
	f.NoteOpening(o)
	if f.Call.Record.HadOutput || !a.HadOutput() {
		return
	}
	f.Call.Record.HadOutput = true
	f.Call.Record.FirstByte = time.Since(f.Call.Record.Began)
	f.Call.Account.Publish(&f.Call.Record.Record)
	f.noteBacklog()
	f.Reservation.Ticket.Begin()
	f.service.loads.finish(&f.Call.Record)
	if b := f.contextBackend(); b != nil {
		b.ReportContextLoaded(f.Prompt.Request.Model, f.Prompt.NumCtx())
	}
	if o.Answer.Events {
		f.Call.Record.WritingSince = f.service.readTrialLoad(f.Reservation.Ticket.Backend, 0)
	}
	if !f.HasUnknownSource() {
		upstream.MarkOutput(o.RawBody)
	}
	if b := f.servingBackend(); b != nil {
		f.noteServed(b)
	}
}

// noteBacklog reads the engine's backlog again at the end of the request's wait. The engine reports
// once a second, so the reading at sending has missed a burst.
func (f *Reporter) noteBacklog() {
	if r := &f.Call.Record; r.Backlog == 0 && !f.HasUnknownSource() {
		r.Backlog = f.Reservation.Ticket.Backlog()
	}
}

// servingBackend is the backend whose response the client gets; nil if that is unknown or removed.
func (f *Reporter) servingBackend() *backend.Backend {
	if f.HasUnknownSource() {
		return nil
	}
	return f.Call.Env.Pool.Of(f.Reservation.Ticket.Backend)
}

// ReportToBreaker reports the request's result to the circuit breaker of the ticket's backend.
func (f *Reporter) ReportToBreaker(failure upstream.Failure) {
	if b := f.servingBackend(); b != nil {
		b.ReportEnd(failure, f.Prompt.Origin(), nil)
	}
}

// ReportSuccess closes the backend's circuit breaker. An engine that can't compute may still count
// tokens, so such a response leaves the count of failures alone.
func (f *Reporter) ReportSuccess() {
	if f.Call.Client.Endpoint.Computes {
		f.ReportToBreaker(upstream.NoFailure)
	}
}

// noteServed tells the pool that b has begun the request's response. If b has rejected the request
// before, the gateway's addition was at fault.
func (f *Reporter) noteServed(b *backend.Backend) {
	b.ReportBegin()
	if f.Prompt.Request.Work != query.WorkNone {
		b.ReportComputed()
		f.Prompt.ConfirmModel()
	}
	b.Refusals.ReportServed(f.Prompt.Kind())
	if prefillTicket := f.Reservation.Ticket.Prefill; prefillTicket != nil {
		if prefill := f.Call.Env.Pool.Of(prefillTicket.Backend); prefill != nil {
			prefill.Refusals.ReportServed(f.Prompt.Kind())
		}
	}
	for _, short := range f.Past.TooShortFor(f.Prompt) {
		f.avoidShortContext(short)
	}
	switch refuser, hadRank := f.Past.AdditionsRefusedBy(); {
	case refuser != b:
	case hadRank:
		b.ReportRefusedRanks()
	default:
		b.Refusals.ReportRefusedID()
	}
}

// NoteFailure reports a failed attempt to the backend's circuit breaker, once. An attempt that the
// gateway's own shutdown has ended is not a failure.
func (f *Reporter) NoteFailure(o *attempt.Outcome) {
	f.noteDefect(o)
	failure := o.EngineFailure()
	if failure == upstream.NoFailure || o.Reported || o.Source == nil || f.Call.Client.IsCutOff() {
		return
	}
	o.Reported = true
	f.service.backendStats.TimeLimits.Add(o.Source.ID(), o.CutAfter(), time.Now())
	isUnexplainedAgain := f.Past.HasMovedOn() && retry.IsUnexplained(f.Prompt, o)
	isLateAgain := f.Past.FollowsLateFailure(o.Source) && o.FailedLate() && !o.ProxyLostEngine()
	if isUnexplainedAgain || isLateAgain { // another engine gave this request the same error
		f.service.countFailure(o.Source, failure, f.Prompt.Origin())
		return
	}
	o.Source.ReportEnd(failure, f.Prompt.Origin(), o.FailureCause())
}

// noteDefect makes requests avoid a backend that has responded from another model, or has said with
// a success status that it lacks the path.
func (f *Reporter) noteDefect(o *attempt.Outcome) {
	switch defect := o.FoundDefect(); {
	case o.Source == nil, o.Reported:
	case defect == answer.OtherModel:
		o.Source.ReportOtherModel(f.Prompt.Request.Model)
		o.Reported = true
	case defect == answer.OnlyError && o.Unfit:
		f.Call.Env.Pool.ReportMissingPath(o.Source.Facts(), f.Call.Client.Endpoint.Path)
		o.Reported = true
	}
}

// NoteJobStatus reports what a finished response shows about the status of a background job.
func (f *Reporter) NoteJobStatus(a *answer.Scanner) {
	if !f.Reservation.HasJob() && !f.Call.Client.Endpoint.HasResponseID {
		return
	}
	b := f.Call.Env.Pool.Of(f.Reservation.Ticket.Backend)
	id, below := f.Call.Client.ResponsePath()
	switch status := a.ResponseStatus(); {
	case b == nil:
	case f.Reservation.HasJob() && status != answer.Running:
		f.Reservation.EndJob(b, a.ResponseID)
	case status == answer.Running:
		b.Jobs.Renew(id)
	case status == answer.Completed:
		b.Jobs.End(id, a.ReportedOutputTokens())
	case status == answer.Aborted, below == "" && showsDeletion(f.Call.Client.Request.Method, f.Call.Record.Status):
		b.Jobs.End(id, 0)
	}
}

// showsDeletion reports whether the engine has deleted a stored response, or does not know it.
func showsDeletion(method string, status int) bool {
	return status == http.StatusNotFound && method == http.MethodGet || status/100 == 2 && method == http.MethodDelete
}

// noteUncountedJob marks a background response whose request has ended before any output, so that
// its tokens are counted later. A note is a hash that the router shares with all nodes, since the
// client may ask any of them for the result.
func (f *Reporter) noteUncountedJob(a *answer.Scanner) {
	if f.Prompt.Parsed.Background && a.ResponseStatus() == answer.Running && !(a.Events && a.HadOutput()) {
		notes, key := f.Call.Env.Router, f.Call.Config.Key
		notes.PutNote(jobNote(key, "model "+f.Call.Record.Model, a.ResponseID), f.Reservation.Ticket.Backend)
		notes.PutNote(jobNote(key, "uncounted", a.ResponseID), f.Reservation.Ticket.Backend)
	}
}

// recordJobOutput counts the output of such a response for the first request that reads its end.
func (f *Reporter) recordJobOutput(a *answer.Scanner) {
	id, _ := f.Call.Client.ResponsePath()
	if id == "" || a.ReportedOutputTokens() == 0 || a.ResponseStatus() == answer.Running {
		return
	}
	notes, key := f.Call.Env.Router, f.Call.Config.Key
	_, wasUncounted := notes.FindNote(jobNote(key, "uncounted", id))
	if _, counted := notes.FindNote(jobNote(key, "counted", id)); wasUncounted && !counted {
		notes.PutNote(jobNote(key, "counted", id), f.Reservation.Ticket.Backend)
		f.Call.Record.OutputTokens = a.ReportedOutputTokens()
		f.Call.Record.Model = f.findJobModel(id)
	}
}

// findJobModel returns the model that a background response was requested from, or "" if no backend
// serves that any more. The response's own name would not do, since a provider adds a date to it. A
// note holds no text, so each model's note is looked up.
func (f *Reporter) findJobModel(id string) string {
	for _, model := range f.Call.Env.Pool.Models() {
		if _, found := f.Call.Env.Router.FindNote(jobNote(f.Call.Config.Key, "model "+model, id)); found {
			return model
		}
	}
	return ""
}

func jobNote(key chain.Key, state, id string) uint64 {
	return uint64(prompt.ResponseKey(key, state+" "+id))
}

// RefusedKeyTime is how long requests avoid a backend that has rejected their credentials.
const RefusedKeyTime = 10 * time.Second

// NoteRefusal reports a loop, a missing model or path, or a rejected key to the pool. It sets
// o.Unfit if that is a reason to try another backend.
func (f *Reporter) NoteRefusal(o *attempt.Outcome) {
	o.Unfit = o.Unfit || o.Response != nil && f.reportUnfit(o.Source, o.Response)
	f.noteDefect(o)
	isRejection := o.Status()/100 == 4 && !o.Unfit && o.Cause != dialect.TooLong && f.Call.Client.Endpoint.Computes
	if isRejection && (f.Prompt.FallbackFor() != "" || o.Source.IsProvider()) {
		o.Source.Refusals.ReportRejection(o.Status())
	}
}

func (f *Reporter) reportUnfit(b *backend.Backend, resp *http.Response) bool {
	switch model, e := f.Prompt.Parsed.Model, f.Call.Client.Endpoint; {
	case model != "" && backend.LacksModel(resp, model):
		b.ReportMissingModel(model)
		return true
	case !e.HasResponseID && backend.LacksPath(resp):
		f.Call.Env.Pool.ReportMissingPath(b.Facts(), e.Path)
		return true
	case resp.StatusCode == http.StatusUnauthorized,
		// Otherwise a filter may object to this prompt alone.
		resp.StatusCode == http.StatusForbidden && !b.HasServed():
		return f.noteRefusedKey(b, resp.StatusCode)
	case resp.StatusCode == http.StatusLoopDetected:
		b.ReportLoop()
	}
	return false
}

// NoteCause tells the pool why an engine has rejected the request, so that later ones avoid the
// same rejection. Call it once for an outcome's Cause.
func (f *Reporter) NoteCause(o *attempt.Outcome) {
	switch {
	case o.Source == nil:
	case o.Cause == dialect.QueueFull:
		o.Source.Refusals.ReportFullQueue(f.Call.Client.CredentialScope())
	case o.Cause == dialect.Paused:
		o.Source.SuspectPause()
	case o.Cause == dialect.NoSuchRank && o.Answer != nil:
		o.Source.ReportRankRefusal(o.Answer.ErrorText)
	case o.Cause == dialect.LoadFailed:
		o.Source.ReportFailingModel(f.Prompt.Request.Model)
	case o.Cause == dialect.TooLong:
		f.noteTooLong(o.Source)
	}
}

// noteRefusedKey makes requests with the same credentials avoid the backend for a while. It reports
// whether this request should be retried elsewhere, which it should not if the key was the client's
// own. A request that had no key at all is retried only if another backend has served before, and
// has not rejected such a request.
func (f *Reporter) noteRefusedKey(b *backend.Backend, status int) bool {
	pool := f.Call.Env.Pool
	scope := f.Call.Client.CredentialScope()
	pool.Avoid(b.Facts(), scope, RefusedKeyTime)
	clientsKey := slices.ContainsFunc(intake.KeyHeaders, func(name string) bool { return f.Call.Client.Request.Header[name] != nil })
	if clientsKey && !b.HasKey() {
		return false
	}
	b.ReportRefusedKey(scope.Path, status)
	if b.HasKey() || f.Call.Caller.Tenant != nil {
		return true
	}
	refusing := pool.Avoided(scope)
	return slices.ContainsFunc(f.Prompt.CurrentBackends(), func(facts *fleet.Backend) bool {
		other := pool.Of(facts)
		return other != nil && other.HasServed() && !slices.Contains(refusing, facts)
	})
}

// noteTooLong records a rejection for length. Prompts that are clearly too long avoid the backend
// if another has a longer context. Where either length is unknown, only a response from another
// backend shows that: see noteServed.
func (f *Reporter) noteTooLong(refusing *backend.Backend) {
	length := f.Prompt.LimitAt(refusing.Facts())
	isLonger := func(b *fleet.Backend) bool { return f.Prompt.ContextLength(b) > length }
	if length > 0 && slices.ContainsFunc(f.Prompt.CurrentBackends(), isLonger) {
		f.avoidShortContext(refusing)
	}
	if size := f.Prompt.AskedBytes(); length == 0 && size > 0 {
		refusing.Contexts.RecordRejection(f.Prompt.Request.Model, size, time.Now())
	}
}

func (f *Reporter) avoidShortContext(b *backend.Backend) {
	f.Call.Env.Pool.Avoid(b.Facts(), backend.Scope{LongPrompts: f.Prompt.Request.Model}, reported.RejectionMemory)
}
