package attempt

import (
	"context"
	"errors"

	"kvca/proxy/backend"
	"kvca/proxy/observe"
)

// End says how an attempt has ended.
type End uint8

// The ends.
const (
	// Open has not ended: its answer is under way.
	Open End = iota
	// Whole is a successful answer that is complete.
	Whole
	// Refused has had no output, and the engine has said so or was never reached. An error event that blames the
	// request counts as a refusal wherever it stands.
	Refused
	// Aborted was ended on request: by a command, or by a client that left.
	Aborted
	// Broken was accepted and not finished, for any other reason.
	Broken
	// Ends is the number of ends, Open included.
	Ends
)

var endNames = [Ends]string{"", observe.EndWhole, observe.EndRefused, observe.EndAborted, observe.EndBroken}

// String is the name in the access log and in metrics; "" for Open.
func (e End) String() string { return endNames[e] }

// End says how the attempt has ended, as far as its answer has been read. Retries, the client's error, breakers,
// learning, limits, the access log and the metrics all go by it.
func (o *Outcome) End() End {
	end := o.shownEnd()
	if o.AbortAsked && (end == Refused || end == Broken) {
		return Aborted
	}
	return end
}

// shownEnd is End for an attempt of which no abort was asked.
func (o *Outcome) shownEnd() End {
	a := o.Answer
	switch {
	case o.Err != nil && o.mayHaveWorked():
		return Broken
	case o.Err != nil, o.Status() >= 300:
		return Refused
	case a == nil:
		return Open
	case a.Failed && (!a.HadOutput() || blamesRequest(a.Cause)):
		return Refused
	case a.Failed, a.Aborted, a.CutOff():
		return Broken
	case a.Err == nil:
		return Open
	}
	return Whole
}

// mayHaveWorked reports whether an engine may have begun an attempt that has ended in Err.
func (o *Outcome) mayHaveWorked() bool {
	switch o.Failure {
	case backend.BrokenConnection, backend.HeaderTimeout, backend.StreamFailure:
		return true
	}
	return errors.Is(o.Err, context.Canceled)
}

// EngineFailure is what the attempt's end counts as for its backend's breaker. An engine that is full or paused, or
// finds fault with the request, is well.
func (o *Outcome) EngineFailure() backend.Failure {
	end, a := o.End(), o.Answer
	switch {
	case end != Refused && end != Broken:
		return backend.NoFailure
	case o.Err != nil, o.Status() >= 300:
		return o.Failure
	case a.Failed && a.Cause != backend.UnknownCause && a.Cause != backend.Unavailable:
		return backend.NoFailure
	case end == Refused:
		return backend.BadStatus
	}
	return backend.StreamFailure
}

func blamesRequest(c backend.Cause) bool {
	return c == backend.BadRequest || c == backend.TooLong || c == backend.NoSuchRank
}
