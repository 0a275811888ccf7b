package proxy

import (
	"context"
	"errors"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
)

// awaitOutput reads a response up to its first output, once, and an unstreamed answer to its end. The client gets
// nothing before that, so a failure on the way can still be retried: it is noted in o.
func (x *exchange) awaitOutput(o *attempt.Outcome) {
	if o.Err != nil || o.Response == nil || o.Answer != nil || o.Status() == http.StatusSwitchingProtocols {
		return
	}
	a := answer.NewReader(o.Response, x.client.endpoint.api().At(o.Source), x.body.data)
	o.Answer = a
	x.noteHeaders(&a.Scanner)
	inTime := a.ReadOpening(x.cfg.FirstOutputTimeout)
	x.noteOpening(o)
	a.ReadHeld()
	switch {
	case !inTime:
		o.Failure, o.Err = backend.StreamFailure, attempt.ErrNoFirstOutput
	case a.LostEarly():
		x.noteLostEarly(o)
	case a.CanMove() && a.Failed: // SGLang refuses inside a stream of status 200
		o.Cause = a.Cause
	case x.judge(o) == attempt.Broken && a.CanMove():
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrStopped
	}
	if o.Err != nil { // a split request may go on without this outcome
		x.judge(o)
		x.noteFailure(o)
	}
}

// noteLostEarly names the failure of a response that was cut off before there was anything to send.
func (x *exchange) noteLostEarly(o *attempt.Outcome) {
	switch a := o.Answer; {
	case x.client.r.Context().Err() != nil:
		o.Err = x.client.r.Context().Err()
	case o.DecodeLeg && errors.Is(a.Err, context.Canceled): // the prefill leg has failed
		o.Err = a.Err
	case o.CutMeansLostTransfer && a.Err != backend.ErrLost:
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrTransferCut
		o.Reported = true
	default:
		o.Failure, o.Err = backend.BrokenConnection, a.Err
	}
}
