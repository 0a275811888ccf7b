package proxy

import (
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/attempt"
)

// try is one attempt at a backend, from its grant to the end of its answer. It owns the backend's response.
type try struct {
	call     *call
	prompt   *modelPrompt
	grant    *grant
	feedback reporter
	outcome  attempt.Outcome
	// end is attempt.Open until noteEnd has found another one.
	end attempt.End

	past     *history
	recovery attempt.Recovery // of a pair of legs
	work     backend.Work
	sentAt   time.Time
	hasID    bool // the attempt has a request id of the gateway's
}

// open begins an attempt in a value that is zero or closed. The caller must close the try.
func (t *try) open(f reporter) {
	*t = try{call: f.call, prompt: f.prompt, grant: f.grant, past: f.past, feedback: f}
	t.setEnd(attempt.Open)
}

// close ends the attempt's connection and its use of the body. A second call does nothing.
func (t *try) close() { t.outcome.Close() }

// result describes the attempt for the decision on a retry. It is valid until the try is closed.
func (t *try) result() attemptResult {
	return attemptResult{
		prompt: t.prompt, ticket: t.grant.ticket, outcome: &t.outcome, end: t.end, recovery: t.recovery, sentAt: t.sentAt,
		hadRank: t.grant.namedRank(), hadID: t.hasID,
	}
}

// chooseFailure settles what the client gets when no further attempt follows. noGrant is the reason why a retry got no backend,
// or nil if the try's own failure is the last one. If the last failure has no response, or only shows that its backend is unfit,
// an earlier backend's refusal says more.
func (t *try) chooseFailure(noGrant error) {
	o := &t.outcome
	if noGrant == nil {
		t.noteEnd()
		t.prompt.nameInRecord() // a switch to a fallback model may have failed halfway
	} else {
		o.Err = noGrant
	}
	if o.Err == errAborted || t.end == attempt.Aborted {
		t.setEnd(attempt.Aborted)
		return
	}
	if refusal := t.past.lastRefusal(); refusal != nil && (o.Response == nil || o.Unfit) {
		o.Close()
		o.Response = refusal.response
		o.Cause = refusal.cause
		t.setEnd(attempt.Refused)
		t.prompt = refusal.prompt
		t.prompt.nameInRecord()
	}
	if t.past.mayCrashEngines() {
		o.ForbidRetry()
	}
}

// releaseRequest releases the body, and the chain if it has been learned, since a stream may last for
// minutes. No attempt may follow.
func (t *try) releaseRequest() {
	t.call.body.release()
	t.releaseSpentChain()
}

// releaseSpentChain releases the chain if it has been learned. No attempt may follow.
func (t *try) releaseSpentChain() {
	if t.grant.ticket.Spent() {
		t.prompt.close()
	}
}
