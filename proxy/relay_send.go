package proxy

import (
	"context"
	"errors"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/split"
	"kvca/proxy/kvtransfer"
)

// sender sends the attempts of one prompt over the gateway's own connections. It owns what lasts from one pair of legs to the
// next. The zero value is ready.
type sender struct {
	splitter *split.Splitter // nil until the prompt is split
}

// send makes the attempt that the try's grant asks for, whole or as two legs. It returns at the first output or at the
// failure. The client has had nothing by then, so the request can still be retried.
func (s *sender) send(ctx context.Context, splits *split.Service, t *try) {
	o := &t.outcome
	if s.splitter == nil && t.grant.ticket.Prefill != nil {
		s.splitter = newSplitter(splits, t)
	}
	if s.splitter == nil {
		t.sendWhole(t.withWork(ctx))
	} else {
		s.sendSplit(t.withWork(ctx), t)
	}
	switch {
	case ctx.Err() != nil:
		o.Err = ctx.Err()
	case t.recovery.Step != attempt.NoRecovery:
		return
	case o.Status()/100 == 2:
		t.awaitOutput() // which may find a failure
	}
	if !o.Began() {
		t.noteEnd()
		t.feedback.noteCause(o)
	}
}

// close waits up to a second for a prefill leg that still runs. Call it before the grant is released.
func (s *sender) close() { s.splitter.Close() }

// sendWhole sends the request to the ticket's backend, and waits for the response's headers.
func (t *try) sendWhole(ctx context.Context) {
	o := &t.outcome
	b := t.call.env.Pool.Of(t.grant.ticket.Backend)
	if b == nil {
		*o = attempt.RemovedBackend()
		return
	}
	out, err := t.beginAttempt(b)
	if err != nil {
		o.Err = err
		return
	}
	switch {
	case t.call.client.endpoint.socket:
		o.Response, o.Err = b.Upgrade(ctx, t.prompt.target(), out.Header)
	case t.call.caller.trusted && b.Guarded() && t.call.client.r.Method == http.MethodPost && kvtransfer.HasFields(out.Body):
		o.Response, o.Err = b.PostOnce(ctx, t.prompt.target(), out.Header, out.Body)
		o.Spent = backend.Classify(o.Err, 0) != backend.ConnectFailure
	default:
		o.Response, o.Err = b.Do(ctx, t.call.client.r.Method, t.prompt.target(), out.Header, out.Body)
	}
	o.Classify(b)
	t.feedback.noteOutcome(o)
}

// awaitOutput reads a response up to its first output, once, and an unstreamed answer to its end. The client gets
// nothing before that, so a failure on the way can still be retried: the outcome has that failure.
func (t *try) awaitOutput() {
	o := &t.outcome
	if o.Err != nil || o.Response == nil || o.Answer != nil || o.Status() == http.StatusSwitchingProtocols {
		return
	}
	a := answer.NewReader(o.Response, t.call.client.endpoint.api().At(o.Source), t.call.body.data)
	o.Answer = a
	t.feedback.noteHeaders(&a.Scanner)
	inTime := a.ReadOpening(t.call.cfg.FirstOutputTimeout)
	t.feedback.noteOpening(o)
	a.ReadHeld()
	switch {
	case !inTime:
		o.Failure, o.Err = backend.StreamFailure, attempt.ErrNoFirstOutput
	case a.LostEarly():
		t.noteLostEarly()
	case a.CanMove() && a.Failed: // SGLang refuses inside a stream of status 200
		o.Cause = a.Cause
	case t.judge() == attempt.Broken && a.CanMove():
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrStopped
	}
	if o.Err != nil { // a failed pair of legs never comes to noteEnd
		t.judge()
		t.feedback.noteFailure(o)
	}
}

// noteLostEarly names the failure of a response that was cut off before there was anything to send.
func (t *try) noteLostEarly() {
	o := &t.outcome
	switch a := o.Answer; {
	case t.call.client.r.Context().Err() != nil:
		o.Err = t.call.client.r.Context().Err()
	case o.DecodeLeg && errors.Is(a.Err, context.Canceled): // the prefill leg has failed
		o.Err = a.Err
	case o.CutMeansLostTransfer && a.Err != backend.ErrLost:
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrTransferCut
		o.Reported = true
	default:
		o.Failure, o.Err = backend.BrokenConnection, a.Err
	}
}
