package relay

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/booking"
	"kvca/proxy/request/feedback"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/rank"
	"kvca/proxy/request/retry"
	"kvca/proxy/request/split"
	"kvca/proxy/request/stored"
	"kvca/proxy/request/websocket"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state/cbr"
)

// Try is one attempt at a backend, from its reservation to the end of its response. It owns the
// backend's response.
type Try struct {
	Call        *intake.Call
	Prompt      *prompt.Prompt
	Reservation *booking.Reservation
	Feedback    feedback.Reporter
	Outcome     attempt.Outcome
	// End is attempt.Open until NoteEnd has found another one.
	End attempt.End

	past       *retry.History
	recovery   attempt.Recovery // of a pair of subrequests
	work       upstream.Work
	sentAt     time.Time
	hasID      bool // the attempt has a request id from the gateway
	askedUsage bool // the gateway has asked for the stream's usage

	isProvider  bool               // the backend is a hosted provider
	addedFields intake.AddedFields // those that the backend gets
	countLimit  *answer.CountLimit // nil unless tenants share the backend's cache
	signer      *stored.Signer     // nil unless a provider stores a tenant's response
}

// Open begins an attempt in a value that is zero or closed. The caller must close the try.
func (t *Try) Open(f feedback.Reporter) {
	*t = Try{Call: f.Call, Prompt: f.Prompt, Reservation: f.Reservation, past: f.Past, Feedback: f}
	t.Call.Record.OwnPrefix = nil
	t.setEnd(attempt.Open)
}

// Close ends the attempt's connection and its use of the body. A second call does nothing.
func (t *Try) Close() { t.Outcome.Close() }

// Result describes the attempt for the decision on a retry. It is valid until the try is closed.
func (t *Try) Result() retry.Result {
	return retry.Result{
		Prompt: t.Prompt, Ticket: t.Reservation.Ticket, Outcome: &t.Outcome, End: t.End, Recovery: t.recovery, SentAt: t.sentAt,
		HadRank: t.Reservation.NamedRank(), HadID: t.hasID, AskedUsage: t.askedUsage, AddedFields: t.addedFields,
	}
}

// ChooseFailure decides what the client gets when no further attempt follows. noGrant is the reason
// why a retry got no backend, or nil if the try's own failure is the last one. If the last failure
// has no response, or only shows that its backend can't serve the request, an earlier backend's
// rejection says more. A fallback's failure is replaced by the failure of the client's own model.
func (t *Try) ChooseFailure(noGrant error) {
	o := &t.Outcome
	if noGrant == nil {
		t.NoteFailure()
		t.Prompt.NameInRecord() // a switch to a fallback model may have failed halfway
	} else {
		o.Err = noGrant
	}
	if o.Err == prompt.ErrAborted || t.End == attempt.Aborted {
		t.setEnd(attempt.Aborted)
		return
	}
	switch withheld := t.past.WithheldRefusal(); {
	case noGrant != nil:
	case t.Prompt.FallbackFor() != "":
		t.replaceFallbackFailure()
	case withheld != nil:
		o.Close()
		o.Err = withheld
	}
	if refusal := t.past.LastRefusal(); refusal != nil && (o.Response == nil || o.Unfit) {
		o.Close()
		o.Response = refusal.Response
		o.Cause = refusal.Cause
		t.setEnd(attempt.Refused)
		t.Prompt = refusal.Prompt
		t.Prompt.NameInRecord()
	}
	if t.past.HasCrashedEngines(t.Call) {
		o.ForbidRetry()
	}
}

// replaceFallbackFailure gives the client the error of the model that it has asked for. A
// fallback's 400 would blame a request that its own model accepts, and clients don't repeat such a
// request.
func (t *Try) replaceFallbackFailure() {
	asked := t.Prompt.FallbackFor()
	members, _ := t.Call.Env.Pool.Model(asked)
	own := prompt.NoBackend(members)
	if err := t.past.LastError(); err != nil {
		own = attemptError(err)
	}
	noted := *own
	noted.Message += " A fallback model has not served the request either."
	t.Outcome.Close()
	t.Outcome.Err = &noted
	t.Call.Record.Model = asked
	if t.Call.Record.Alias == asked {
		t.Call.Record.Alias = ""
	}
}

// ReleaseRequest releases the body, and the chain if it has been learned, since a stream may last
// for minutes. No attempt may follow.
func (t *Try) ReleaseRequest() {
	t.Call.Body.Release()
	t.releaseSpentChain()
}

// releaseSpentChain releases the chain if it has been learned. No attempt may follow.
func (t *Try) releaseSpentChain() {
	if t.Reservation.Ticket.Spent() {
		t.Prompt.Close()
	}
}

// Sender sends the attempts of one prompt over the gateway's own connections. It owns what lasts
// from one pair of subrequests to the next. The zero value is ready.
type Sender struct {
	splitter *split.Splitter // nil until the prompt is disaggregated
}

// Send makes the attempt that the try's reservation asks for, to one engine or as two subrequests.
// It returns at the first output or at the failure. The client has received nothing by then, so the
// request can still be retried.
func (s *Sender) Send(ctx context.Context, splits *split.Service, t *Try) {
	o := &t.Outcome
	if s.splitter == nil && t.Reservation.Ticket.Prefill != nil {
		s.splitter = newSplitter(splits, t)
	}
	if s.splitter == nil {
		t.sendWhole(t.WithWork(ctx))
	} else {
		s.sendSplit(t.WithWork(ctx), t)
	}
	switch {
	case ctx.Err() != nil:
		o.Err = ctx.Err()
	case t.recovery.Step != attempt.NoRecovery:
		return
	case o.Status()/100 == 2:
		t.awaitOutput() // which may find a failure
		t.noteUsageSupport()
	}
	t.NoteFailure()
}

// NoteFailure reports the end and the cause of an attempt that has had no output, once. Send leaves
// that out for a pair of subrequests with a recovery, so the request calls NoteFailure if it does
// not follow that recovery.
func (t *Try) NoteFailure() {
	if t.End == attempt.Open && !t.Outcome.Began() {
		t.NoteEnd()
		t.Feedback.NoteCause(&t.Outcome)
	}
}

// Close waits up to a second for a prefill request that still runs. Call it before the reservation
// is released.
func (s *Sender) Close() { s.splitter.Close() }

// sendWhole sends the request to the ticket's backend, and waits for the response's headers.
func (t *Try) sendWhole(ctx context.Context) {
	o := &t.Outcome
	b := t.Call.Env.Pool.Of(t.Reservation.Ticket.Backend)
	if b == nil {
		*o = attempt.RemovedBackend()
		return
	}
	out, err := t.BeginAttempt(b)
	if err != nil {
		o.Err = err
		return
	}
	switch {
	case t.Call.Client.Endpoint.Socket:
		delete(out.Header, websocket.ExtensionsHeader)
		o.Response, o.Err = b.Upgrade(ctx, t.Target(), out.Header)
	// The request cancels or deletes a response.
	case t.Call.Client.Endpoint.HasResponseID && t.Call.Client.Request.Method != http.MethodGet:
		o.Response, o.Err = b.DoCommand(ctx, t.Call.Client.Request.Method, t.Target(), out.Header, out.Body.Data)
	case b.Guarded() && t.Call.Client.Request.Method == http.MethodPost && t.hasOwnTransfer():
		// The client's own transfer parameters work only once, so the request is not retried if it
		// may have reached the engine.
		o.Response, o.Err = b.PostOnce(ctx, t.Target(), out.Header, out.Body.Data)
		o.Spent = upstream.Classify(o.Err, 0) != upstream.ConnectFailure
	default:
		o.Response, o.Err = b.Do(ctx, t.Call.Client.Request.Method, t.Target(), out.Header, out.Body.Data)
	}
	o.Classify(b)
	t.Feedback.NoteOutcome(o)
}

// awaitOutput reads a response up to its first output, once, and a non-streaming response to its
// end. The client gets nothing before that, so a failure until then can still be retried: the
// outcome has that failure.
func (t *Try) awaitOutput() {
	o := &t.Outcome
	if o.Err != nil || o.Response == nil || o.Answer != nil || o.Status() == http.StatusSwitchingProtocols {
		return
	}
	api := t.AnswerAPI()
	api.MayBeTruncated = t.Prompt.MeasureIfNearContext(o.Source)
	a := answer.NewReader(o.Response, api)
	o.Answer = a
	t.Feedback.NoteHeaders(&a.Scanner)
	inTime := a.ReadOpening(t.Call.Config.FirstOutputTimeout)
	t.Feedback.NoteOpening(o)
	a.ReadHeld()
	switch {
	case !inTime:
		o.Failure, o.Err = upstream.StreamFailure, attempt.ErrNoFirstOutput
	case a.Defect != answer.NoDefect:
		o.Reject(&a.Scanner)
	case a.LostEarly():
		t.noteLostEarly()
	case a.CanMove() && a.Failed: // SGLang rejects inside a stream of status 200
		o.Cause = a.Cause
		o.Took = upstream.TimeAtBackend(o.RawBody)
	case t.Judge() == attempt.Broken && a.CanMove():
		o.Failure, o.Err = upstream.BrokenConnection, attempt.ErrStopped
	case t.Call.Env.Pool.MayCutPrompts() && o.Began() && o.Source != nil:
		t.withholdCutAnswer()
	}
	if o.Err != nil { // a failed pair never reaches NoteEnd
		t.Judge()
		t.Feedback.NoteFailure(o)
	}
}

// withholdCutAnswer makes the outcome a rejection for length if the engine has truncated a prompt
// that it must not truncate.
func (t *Try) withholdCutAnswer() {
	o := &t.Outcome
	if refusal := t.Prompt.RefusalOfAnswer(o.Source, o.Answer.CountedPrompt()); refusal != nil {
		o.Err = refusal
		if refusal != prompt.ErrInputUnchecked {
			o.Cause = dialect.TooLong
		}
		return
	}
	t.WatchForTruncation()
}

// WatchForTruncation makes the response end with an error if a usage that is still to come proves a
// truncated prompt.
func (t *Try) WatchForTruncation() {
	b := t.Outcome.Source
	if t.Prompt.MeasureIfNearContext(b) {
		t.Outcome.Answer.ProvesTruncation = func(counted int64) bool {
			return t.Prompt.LearnCount(t.Prompt.ContextAt(b.Facts()), counted)
		}
	}
}

// noteLostEarly records the failure of a response that was disconnected before there was anything
// to send.
func (t *Try) noteLostEarly() {
	o := &t.Outcome
	switch a := o.Answer; {
	case t.Call.Client.Request.Context().Err() != nil:
		o.Err = t.Call.Client.Request.Context().Err()
	case o.IsDecode && errors.Is(a.Err, context.Canceled): // the prefill request has failed
		o.Err = a.Err
	case o.CutMeansLostTransfer && a.Err != upstream.ErrLost:
		o.Failure, o.Err = upstream.BrokenConnection, attempt.ErrTransferCut
		o.Reported = true
	default:
		o.Failure, o.Err = upstream.BrokenConnection, a.Err
	}
}

// newSplitter describes the try's prompt to package split.
func newSplitter(splits *split.Service, t *Try) *split.Splitter {
	c, e := t.Call, t.Call.Client.Endpoint
	return splits.New(c.Client.Request.Context(), split.Request{
		ID: c.Client.ID, Path: e.Path, Target: t.Prompt.Target(), API: t.AnswerAPI(), Stream: t.Prompt.Parsed.Stream, Origin: t.Prompt.Origin(),
		Lease: c.Config.KVLease, Attempts: c.Config.Attempts, NamedID: t.namedID,
		Routing: t.Reservation.Routing, Record: &c.Record.Record, Query: t.Reservation.Query, Span: c.Span,
	})
}

// sendSplit makes an attempt with a prompt that is disaggregated, or was disaggregated in an
// earlier attempt.
func (s *Sender) sendSplit(ctx context.Context, t *Try) {
	if s.splitter.Begin(t.Reservation.Ticket) {
		t.recovery = s.sendPair(ctx, t)
	} else {
		t.sendWhole(ctx)
		if t.Outcome.Status()/100 == 2 {
			t.awaitOutput()
		}
		s.splitter.NoteWhole(&t.Outcome)
	}
	t.recovery.Exhausted = s.splitter.Exhausted()
}

// sendPair sends the prefill request and the decode request, and reads the response up to its first
// output.
func (s *Sender) sendPair(ctx context.Context, t *Try) attempt.Recovery {
	o := &t.Outcome
	_, transfer := t.Reservation.Ticket.Backend.Role()
	out, release, err := guardedRequest(t)
	defer release()
	if err != nil || transfer.Group == "" { // the latter if the backend's role has just changed
		o.Err = err
		if transfer.Required {
			return attempt.Recovery{EndsSplitting: true}
		}
		return attempt.SendWhole()
	}
	t.separateSubrequests()
	t.CountAttempt()
	pair := s.splitter.NewPair(transfer, out)
	defer pair.Close()
	pair.Prefill(ctx)
	if t.Prompt.IsAborted() { // the next booking ends the request
		o.Err = context.Canceled
		return attempt.SendWhole()
	}
	recovery, sent := pair.Decode(ctx, o)
	if sent {
		t.Feedback.NoteRefusal(o)
		if pair.PrepareAnswer(o) {
			t.awaitOutput()
		}
		recovery = pair.Finish(o)
	}
	if !o.IsDecode { // the outcome is the prefill engine's
		t.Feedback.NoteRefusal(o)
	}
	return recovery
}

// guardedRequest returns the request without its client's transfer fields, and reserves the memory
// of its subrequests until release, which is never nil.
func guardedRequest(t *Try) (out attempt.Request, release func(), err error) {
	c := t.Call
	if err := t.prepareUsage(c.Env.Pool.Of(t.Reservation.Ticket.Backend)); err != nil {
		return out, func() {}, err
	}
	body := bodyfilter.Draft{Text: c.Body.Text}
	out.Header, err = c.Caller.GuardTransfers(&c.Client, c.Client.Request.Header, &body)
	if err == nil {
		err = c.SetBodyPriority(&body, c.Env.Pool.Of(t.Reservation.Ticket.Backend))
	}
	if err != nil {
		return out, func() {}, err
	}
	out.Body = body.Text
	size := len(body.Data)
	// The subrequests are made from a copy with a new id.
	if c.Client.Endpoint.CBR == cbr.Responses {
		size *= 2
	}
	release, err = c.Body.BookSubrequests(size)
	return out, release, err
}

// BeginAttempt returns the request as the ticket's backend b is to get it. The error is an
// *apierror.Error.
func (t *Try) BeginAttempt(b *backend.Backend) (out attempt.Request, err error) {
	if err := t.prepareUsage(b); err != nil {
		return out, err
	}
	t.CountAttempt()
	out.Header = t.attemptHeader(b)
	body := bodyfilter.Draft{Text: t.Call.Body.Text} // its first edit makes the attempt's one copy
	if b.Guarded() {
		if out.Header, err = t.Call.Caller.GuardTransfers(&t.Call.Client, out.Header, &body); err != nil {
			return out, err
		}
	}
	if err := t.Call.SetBodyPriority(&body, b); err != nil {
		return out, err
	}
	t.Reservation.Query.SetBackend(b)
	ranked := rank.Attempt{Ticket: t.Reservation.Ticket, Backend: b, Routing: t.Reservation.Routing, Path: t.Call.Client.Endpoint.Path}
	out.Header = ranked.Name(out.Header, &body)
	if err := t.adaptBody(&body, b); err != nil {
		return out, err
	}
	out.Body = body.Text
	return out, t.Call.Body.BookVariant(body.Data)
}

// CountAttempt counts the request as sent to one more backend.
func (t *Try) CountAttempt() {
	t.sentAt = time.Now()
	t.Feedback.NoteSent(t.sentAt)
}

// attemptHeader is the header of the next attempt, which goes to b.
func (t *Try) attemptHeader(b *backend.Backend) http.Header {
	if t.Call.Record.Attempts > 1 { // the previous attempt may still read its header
		t.Call.Client.Request.Header = maps.Clone(t.Call.Client.Request.Header)
	}
	if id := t.attemptID(b); id != "" {
		t.Call.Client.Request.Header["X-Request-Id"] = []string{id}
	} else {
		delete(t.Call.Client.Request.Header, "X-Request-Id")
	}
	if t.Call.Span != nil {
		t.Call.Span.Attempt(t.Reservation.Ticket.Backend.ID, t.Call.Client.Request.Header)
	}
	return t.Call.Client.Request.Header
}

// attemptID is the X-Request-Id of the next attempt, "" for none. vLLM uses that header as its own
// id of the request, and else the body's request_id. Two equal ids at the same time could crash the
// engine, so an attempt has an id of its own. It begins with the request's id, so that the engine's
// logs can be searched for that.
func (t *Try) attemptID(b *backend.Backend) string {
	if id, isNamed := t.namedID(); isNamed {
		return id
	}
	c, inBody := &t.Call.Client, t.bodyID()
	if inBody == "" && (t.past.SendsBare() || !b.Refusals.TakesID() || b.IsProvider()) {
		return ""
	}
	t.hasID = inBody == ""
	if t.Call.Caller.Trusted {
		return c.ID
	}
	var digits [13]byte
	// The suffix need not be secret.
	return c.ID + "-" + string(strconv.AppendUint(digits[:0], rand.Uint64(), 36))
}

// namedID is attemptID for an id by which the client will abort the request, and which therefore
// stays: the id of a trusted client, and one in the body that no other request of this node has,
// unless its client may not steer engines.
func (t *Try) namedID() (id string, isNamed bool) {
	c, inBody := t.Call, t.bodyID()
	if c.Client.OwnID {
		return c.Client.ID, c.Caller.Trusted
	}
	return "", inBody != "" && (c.Caller.Trusted || !c.Caller.IsRestricted(c.Config) && c.ClaimBodyID(inBody))
}

// bodyID returns the body's request_id, if X-Request-Id would replace it. At the Responses API it
// identifies the response instead.
func (t *Try) bodyID() string {
	if t.Call.Client.Endpoint.CBR == cbr.Responses {
		return ""
	}
	return t.Prompt.Parsed.RequestID
}

// WithWork returns the context of an attempt, which lets its backend track its progress. A request
// leaves a stalled engine only once: it may be so long that it seems to stall every one.
func (t *Try) WithWork(ctx context.Context) context.Context {
	p := t.Prompt
	if p.Request.Work == query.WorkNone {
		return ctx
	}
	t.work = upstream.Work{Target: t.Prompt.AbortTarget(), Waiter: &t.Call.Account}
	if p.Request.Pin == nil && len(t.past.Barred().Backends) == 0 {
		t.work.Model = p.Request.Model
		t.work.Fallbacks = p.UsableFallbacks()
	}
	return upstream.WithWork(ctx, &t.work)
}

// prepareUsage makes the body ask for its stream's usage if that is wanted at b, and else leaves it
// as the client wrote it. b may be nil. Call it before the attempt is counted. The error is a 503.
func (t *Try) prepareUsage(b *backend.Backend) error {
	body := &t.Call.Body
	if !wantsUsage(t.Prompt, b) || !t.past.MayAskForUsage() {
		return body.RestoreStreamOptions()
	}
	t.askedUsage = body.AskForUsage(t.Prompt.Parsed.HasStreamOptions, t.Call.Record.Attempts > 0)
	return nil
}

// noteUsageSupport records whether a provider that has begun a response accepts stream_options.
func (t *Try) noteUsageSupport() {
	switch b := t.Outcome.Source; {
	case !t.isProvider || !t.Outcome.Began():
	case t.askedUsage:
		b.Fields.ReportUsageTaken(t.Prompt.Parsed.Model)
	case t.past.WasUsageRefusedBy(b):
		b.Fields.ReportUsageRejected(t.Prompt.Parsed.Model)
	}
}

// wantsUsage reports whether the prompt's stream would have no usage, and every engine that may get
// this attempt accepts the request for usage.
func wantsUsage(p *prompt.Prompt, b *backend.Backend) bool {
	c := p.Call
	takes := func(b *backend.Backend) bool {
		return b != nil && b.CountsIfAsked(c.Client.Endpoint.Path, p.Parsed.Model)
	}
	if !p.Parsed.Stream || p.Parsed.IncludeUsage || c.Config.KeepStreamOptions || c.Client.IsForm() || !takes(b) {
		return false
	}
	// A data plane could not retry.
	if c.OutOfReach != nil && b.IsProvider() && !b.Fields.TakesUsage(p.Parsed.Model) {
		return false
	}
	mayGoElsewhere := c.OutOfReach != nil && c.Config.PickerFallbacks > 0
	return !mayGoElsewhere || !slices.ContainsFunc(p.CurrentBackends(), func(other *fleet.Backend) bool { return !takes(c.Env.Pool.Of(other)) })
}

// AnswerAPI says how the attempt's response is to be read.
func (t *Try) AnswerAPI() answer.API {
	api := t.Call.Client.Endpoint.API().At(t.Outcome.Source)
	api.HidesUsage = t.askedUsage
	api.HasAnyID = t.isProvider
	api.Stream = !t.Prompt.Request.Unstreamed
	api.HoldsSpaceUntil = t.Call.Record.Began.Add(t.Call.Config.StreamKeepalive)
	api.Background = t.Prompt.Parsed.Background
	api.Model = t.Prompt.NameAtBackend()
	return api
}
