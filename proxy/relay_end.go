package proxy

import (
	"context"
	"errors"
	"io"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
)

func (t *try) setEnd(end attempt.End) {
	t.end = end
	t.call.record.End = end.String()
}

// judge says how an attempt has ended so far, once it has found out whether an abort was asked for. An error event or an
// abort of the engine stays withheld from the client only if the attempt is broken.
func (t *try) judge() attempt.End {
	o := &t.outcome
	end := o.End()
	if end == attempt.Refused || end == attempt.Broken {
		o.AbortAsked = t.wasAbortAsked()
		end = o.End()
	}
	if a := o.Answer; a != nil && a.Suspended() && end != attempt.Broken {
		a.Resume()
	}
	return end
}

// wasAbortAsked reports whether the client or a command has ended an attempt. A command may have gone to the engine
// directly, so an abort counts as asked for unless the engine is stopping. Finding that out may take seconds.
func (t *try) wasAbortAsked() bool {
	o := &t.outcome
	a := o.Answer
	switch {
	case o.Stopping:
		return false
	case o.Err != nil:
		return t.call.client.hasLeft() || t.prompt.isAborted()
	case a == nil, !a.Success, errors.Is(a.Err, context.Canceled):
		return t.prompt.isAborted()
	case t.call.env.enforcer.IsActive() && t.prompt.isAborted(): // one that the engines have refused ends nothing later
		return true
	case a.Failed, !a.Aborted:
		return false
	}
	o.Stopping = o.Source != nil && o.Source.IsStopping(t.call.client.r.Context(), t.sentAt)
	return !o.Stopping
}

// noteClientLeft aborts the attempt if the client has left before the answer's end. If it has left later, the answer counts
// as ended. So does one with an error event, at which clients leave.
func (t *try) noteClientLeft(writeErr error) {
	o := &t.outcome
	a, gone := o.Answer, t.call.client.hasLeft()
	switch {
	case (writeErr != nil || gone && !a.Delivered()) && !a.Failed && !o.Stopping:
		t.call.record.Abandoned = true
		a.Err = errClientGone
		o.AbortAsked = true
	case writeErr != nil, gone:
		a.Err = io.EOF
	}
}

// noteEnd counts an attempt's end, and tells the pool. It does nothing for an attempt that is still open, or whose
// end it has noted.
func (t *try) noteEnd() {
	o := &t.outcome
	if t.end != attempt.Open {
		return
	}
	t.setEnd(t.judge())
	if t.end == attempt.Open {
		return
	}
	t.call.env.metrics.attempts[t.end].Inc()
	t.feedback.noteFailure(o)
	if o.Answer != nil && o.Answer.Failed {
		t.call.env.metrics.engineErrors.Inc()
	}
}

// finishAnswer ends an answer that the client has had, wholly or in part: it charges for it, and learns from a whole one.
// writeErr is that of the last write to the client. It returns the gateway's error if that is to follow, and else nil.
func (t *try) finishAnswer(writeErr error) *apierror.Error {
	o := &t.outcome
	a := o.Answer
	t.noteClientLeft(writeErr)
	t.noteEnd()
	a.End()
	t.call.record.Chunks = a.Chunks
	if !t.call.record.Abandoned {
		t.feedback.noteJobStatus(&a.Scanner)
	}
	if a.HadOutput() || a.Success && t.call.record.Abandoned {
		t.feedback.chargeUsage(&a.Scanner)
	}
	switch t.end {
	case attempt.Whole:
		t.feedback.reportSuccess()
		t.feedback.learnUsage(o)
		t.feedback.learnOutput(&a.Scanner)
	case attempt.Aborted:
		if !t.call.record.Abandoned { // else the counts are those of its beginning
			t.feedback.countUsage(&a.Scanner)
		}
	case attempt.Refused:
		t.call.record.Broken = a.Success && o.EngineFailure() != backend.NoFailure // its status does not show that
	case attempt.Broken:
		t.call.record.Broken = true
		t.call.env.metrics.brokenStreams.Inc()
	}
	if t.call.record.Abandoned || !a.Suspended() && !a.CutOff() {
		return nil
	}
	fault := t.endError(a)
	t.call.record.Code = fault.Code
	return fault
}
