package relay

import (
	"context"
	"errors"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/proxy/internal/upstream"
	"kvca/proxy/kvtransfer"
)

// Sender sends the attempts of one prompt over the gateway's own connections. It owns what lasts from one pair of legs to the
// next. The zero value is ready.
type Sender struct {
	splitter *split.Splitter // nil until the prompt is split
}

// Send makes the attempt that the try's reservation asks for, whole or as two legs. It returns at the first output or at the
// failure. The client has had nothing by then, so the request can still be retried.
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
	}
	t.NoteFailure()
}

// NoteFailure reports the end and the cause of an attempt that has had no output, once. Send leaves that out for a pair of legs
// with a recovery, so the request calls NoteFailure if it does not follow that recovery.
func (t *Try) NoteFailure() {
	if t.End == attempt.Open && !t.Outcome.Began() {
		t.NoteEnd()
		t.Feedback.NoteCause(&t.Outcome)
	}
}

// Close waits up to a second for a prefill leg that still runs. Call it before the reservation is released.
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
		o.Response, o.Err = b.Upgrade(ctx, t.Prompt.Target(), out.Header)
	case t.Call.Client.Endpoint.HasResponseID && t.Call.Client.Request.Method != http.MethodGet: // it cancels or deletes a response
		o.Response, o.Err = b.DoCommand(ctx, t.Call.Client.Request.Method, t.Prompt.Target(), out.Header, out.Body)
	case t.Call.Caller.Trusted && b.Guarded() && t.Call.Client.Request.Method == http.MethodPost && kvtransfer.HasFields(out.Body):
		o.Response, o.Err = b.PostOnce(ctx, t.Prompt.Target(), out.Header, out.Body)
		o.Spent = backend.Classify(o.Err, 0) != backend.ConnectFailure
	default:
		o.Response, o.Err = b.Do(ctx, t.Call.Client.Request.Method, t.Prompt.Target(), out.Header, out.Body)
	}
	o.Classify(b)
	t.Feedback.NoteOutcome(o)
}

// awaitOutput reads a response up to its first output, once, and an unstreamed answer to its end. The client gets
// nothing before that, so a failure on the way can still be retried: the outcome has that failure.
func (t *Try) awaitOutput() {
	o := &t.Outcome
	if o.Err != nil || o.Response == nil || o.Answer != nil || o.Status() == http.StatusSwitchingProtocols {
		return
	}
	a := answer.NewReader(o.Response, t.AnswerAPI(), t.Call.Body.Data)
	o.Answer = a
	t.Feedback.NoteHeaders(&a.Scanner)
	inTime := a.ReadOpening(t.Call.Config.FirstOutputTimeout)
	t.Feedback.NoteOpening(o)
	a.ReadHeld()
	switch {
	case !inTime:
		o.Failure, o.Err = backend.StreamFailure, attempt.ErrNoFirstOutput
	case a.LostEarly():
		t.noteLostEarly()
	case a.CanMove() && a.Failed: // SGLang refuses inside a stream of status 200
		o.Cause = a.Cause
		o.Took = upstream.TimeAtBackend(o.RawBody)
	case t.Judge() == attempt.Broken && a.CanMove():
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrStopped
	}
	if o.Err != nil { // a failed pair of legs never comes to NoteEnd
		t.Judge()
		t.Feedback.NoteFailure(o)
	}
}

// noteLostEarly names the failure of a response that was cut off before there was anything to send.
func (t *Try) noteLostEarly() {
	o := &t.Outcome
	switch a := o.Answer; {
	case t.Call.Client.Request.Context().Err() != nil:
		o.Err = t.Call.Client.Request.Context().Err()
	case o.DecodeLeg && errors.Is(a.Err, context.Canceled): // the prefill leg has failed
		o.Err = a.Err
	case o.CutMeansLostTransfer && a.Err != backend.ErrLost:
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrTransferCut
		o.Reported = true
	default:
		o.Failure, o.Err = backend.BrokenConnection, a.Err
	}
}
