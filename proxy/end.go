package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
)

// judge says how an attempt has ended so far, once it has found out whether an abort was asked for. An error event or an
// abort of the engine stays withheld from the client only if the attempt is broken.
func (x *admission) judge(o *attempt.Outcome) attempt.End {
	end := o.End()
	if end == attempt.Refused || end == attempt.Broken {
		o.AbortAsked = x.wasAbortAsked(o)
		end = o.End()
	}
	if a := o.Answer; a != nil && a.Suspended() && end != attempt.Broken {
		a.Resume()
	}
	return end
}

// wasAbortAsked reports whether the client or a command has ended an attempt. A command may have gone to the engine
// directly, so an abort counts as asked for unless the engine is stopping. Finding that out may take seconds.
func (x *admission) wasAbortAsked(o *attempt.Outcome) bool {
	a := o.Answer
	switch {
	case o.Stopping:
		return false
	case o.Err != nil:
		return x.client.hasLeft() || x.isAborted()
	case a == nil, !a.Success, errors.Is(a.Err, context.Canceled):
		return x.isAborted()
	case x.p.enforcer.IsActive() && x.isAborted(): // one that the engines have refused ends nothing later
		return true
	case a.Failed, !a.Aborted:
		return false
	}
	o.Stopping = o.Source != nil && o.Source.IsStopping(x.client.r.Context(), x.sentAt)
	return !o.Stopping
}

// noteClientLeft aborts the attempt if the client has left before the answer's end. If it has left later, the answer counts
// as ended. So does one with an error event, at which clients leave.
func (x *admission) noteClientLeft(o *attempt.Outcome, writeErr error) {
	a, gone := o.Answer, x.client.hasLeft()
	switch {
	case (writeErr != nil || gone && !a.Delivered()) && !a.Failed && !o.Stopping:
		x.result.Abandoned = true
		a.Err = errClientGone
		o.AbortAsked = true
	case writeErr != nil, gone:
		a.Err = io.EOF
	}
}

// noteFailure tells the backend's breaker of an attempt that has failed, once. What the gateway's own shutdown has
// ended is no failure.
func (x *admission) noteFailure(o *attempt.Outcome) {
	failure := o.EngineFailure()
	if failure == backend.NoFailure || o.Reported || o.Source == nil || x.client.isCutOff() {
		return
	}
	o.Reported = true
	if x.refusals.moved && x.isUnexplained(o) { // the error has followed the request from another engine
		x.p.countFailure(o.Source, failure, x.routing.origin())
		return
	}
	o.Source.ReportEnd(failure, x.routing.origin())
}

// noteEnd counts an attempt's end, and tells the pool. It does nothing for an attempt that is still open, or whose
// end it has noted.
func (x *admission) noteEnd(o *attempt.Outcome) {
	if x.end != attempt.Open {
		return
	}
	if x.end = x.judge(o); x.end == attempt.Open {
		return
	}
	x.p.metrics.attempts[x.end].Inc()
	x.noteFailure(o)
	if o.Answer != nil && o.Answer.Failed {
		x.p.metrics.engineErrors.Inc()
	}
}

// abortedError is the error for an attempt that was ended on request before any output. Its engine may have computed
// the prompt, so a client that has left is charged the estimate.
func (x *admission) abortedError() error {
	if !x.client.hasLeft() {
		return errAborted
	}
	x.caller.charged = x.routing.estimateTokens()
	return errClientGone
}

// finishAnswer ends an answer that the client has had, wholly or in part: it charges for it, and learns from a whole one.
// writeErr is that of the last write to the client. It returns the gateway's error if that is to follow, and else nil.
func (x *admission) finishAnswer(o *attempt.Outcome, writeErr error) *apierror.Error {
	a := o.Answer
	x.noteClientLeft(o, writeErr)
	x.noteEnd(o)
	a.End()
	x.result.Chunks = a.Chunks
	if !x.result.Abandoned {
		x.noteJobStatus(&a.Scanner)
	}
	if a.HadOutput() || a.Success && x.result.Abandoned {
		x.chargeUsage(&a.Scanner)
	}
	switch x.end {
	case attempt.Whole:
		x.reportSuccess()
		x.learnUsage(o)
		x.learnOutput(&a.Scanner)
	case attempt.Aborted:
		if !x.result.Abandoned { // else the counts are those of its beginning
			x.countUsage(&a.Scanner)
		}
	case attempt.Refused:
		x.result.Broken = a.Success && o.EngineFailure() != backend.NoFailure // its status does not show that
	case attempt.Broken:
		x.result.Broken = true
		x.p.metrics.brokenStreams.Inc()
	}
	if x.result.Abandoned || !a.Suspended() && !a.CutOff() {
		return nil
	}
	fault := x.endError(a)
	x.client.code = fault.Code
	return fault
}

// endError is the client's error for an answer that has begun and is not whole.
func (x *admission) endError(a *answer.Reader) *apierror.Error {
	switch {
	case x.client.isCutOff():
		return shuttingDown()
	case x.end == attempt.Aborted:
		return errAborted
	}
	message := cmp.Or(stallReason(a.Err), "The backend's stream ended before it was complete.")
	if a.Suspended() && a.Failed {
		message = "The backend failed before its stream was complete: " + apierror.EngineText(a.ErrorText)
	} else if a.Suspended() {
		message = stoppedMessage
	}
	return &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: message}
}

const stoppedMessage = "The backend is shutting down, and has aborted the answer before it was complete. Try again."
