package relay

import (
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/booking"
	"kvca/proxy/internal/feedback"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/retry"
)

// Try is one attempt at a backend, from its reservation to the end of its answer. It owns the backend's response.
type Try struct {
	Call        *intake.Call
	Prompt      *prompt.Prompt
	Reservation *booking.Reservation
	Feedback    feedback.Reporter
	Outcome     attempt.Outcome
	// End is attempt.Open until NoteEnd has found another one.
	End attempt.End

	past       *retry.History
	recovery   attempt.Recovery // of a pair of legs
	work       backend.Work
	sentAt     time.Time
	hasID      bool // the attempt has a request id of the gateway's
	askedUsage bool // the gateway has asked for the stream's usage
}

// Open begins an attempt in a value that is zero or closed. The caller must close the try.
func (t *Try) Open(f feedback.Reporter) {
	*t = Try{Call: f.Call, Prompt: f.Prompt, Reservation: f.Reservation, past: f.Past, Feedback: f}
	t.setEnd(attempt.Open)
}

// Close ends the attempt's connection and its use of the body. A second call does nothing.
func (t *Try) Close() { t.Outcome.Close() }

// Result describes the attempt for the decision on a retry. It is valid until the try is closed.
func (t *Try) Result() retry.Result {
	return retry.Result{
		Prompt: t.Prompt, Ticket: t.Reservation.Ticket, Outcome: &t.Outcome, End: t.End, Recovery: t.recovery, SentAt: t.sentAt,
		HadRank: t.Reservation.NamedRank(), HadID: t.hasID, AskedUsage: t.askedUsage,
	}
}

// ChooseFailure settles what the client gets when no further attempt follows. noGrant is the reason why a retry got no backend,
// or nil if the try's own failure is the last one. If the last failure has no response, or only shows that its backend is unfit,
// an earlier backend's refusal says more.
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

// ReleaseRequest releases the body, and the chain if it has been learned, since a stream may last for
// minutes. No attempt may follow.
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
