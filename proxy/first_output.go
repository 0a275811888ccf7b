package proxy

import (
	"context"
	"errors"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/attempt"
)

// awaitOutput reads a response up to its first output, once. The client gets nothing before that,
// so a failure on the way can still be retried: it is noted in o.
func (x *exchange) awaitOutput(o *attempt.Outcome) {
	if o.Response == nil || o.Answer != nil || o.Status() == http.StatusSwitchingProtocols {
		return
	}
	a := answer.NewReader(o.Response, x.client.endpoint.api(), x.body.data)
	a.DecodeLeg = o.DecodeLeg
	o.Answer = a
	x.noteHeaders(&a.Scanner)
	inTime := a.ReadFirst(x.cfg.FirstOutputTimeout)
	switch {
	case !inTime:
		o.Failure, o.Err = backend.StreamFailure, attempt.ErrNoFirstOutput
		x.reportToBreaker(o.Failure)
	case !a.LostEarly():
		if a.CanMove() { // SGLang refuses inside a stream of status 200
			o.Cause = a.Cause
		}
	case x.client.r.Context().Err() != nil:
		o.Err = errClientGone
	case o.DecodeLeg && errors.Is(a.Err, context.Canceled): // the prefill leg has failed
		o.Err = a.Err
	case o.CutMeansLostTransfer && a.Err != backend.ErrLost:
		o.Failure, o.Err = backend.BrokenConnection, attempt.ErrTransferCut
	default:
		o.Failure, o.Err = backend.BrokenConnection, a.Err
		x.reportToBreaker(o.Failure)
	}
}
