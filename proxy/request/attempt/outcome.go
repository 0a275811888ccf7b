package attempt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/status/observe"
	"kvca/router/fleet"
)

// Request is a request as one backend gets it.
type Request struct {
	Header http.Header
	Body   bodyfilter.Text
}

// Outcome is the result of one attempt.
type Outcome struct {
	Source   *backend.Backend // nil if no backend was asked
	RawBody  io.Reader        // Response.Body before any wrapping
	Response *http.Response   // nil if no headers came
	Answer   *answer.Reader   // nil until Response is read up to its first output
	Err      error            // why there is nothing to send to the client
	Failure  upstream.Failure
	Cause    dialect.Cause // from an error status, or an error event before any output
	Unfit    bool          // the engine lacks the model or path, or rejects the key
	Defect   answer.Defect // see Reject
	IsDecode bool          // it is the decode request of a pair
	Spent    bool          // an engine may have used the client's own transfer parameters
	// Took is how long the backend had the request before its error status, or its error event
	// before any output.
	Took time.Duration
	// AbortAsked says that the client or a command has ended the attempt, unless the attempt is
	// complete.
	AbortAsked bool
	// Stopping says that the engine has aborted the response because it is shutting down.
	Stopping bool
	// Reported says that the failure has been reported to the backend's circuit breaker, or must
	// not be.
	Reported bool
	// CutMeansLostTransfer says that the engine reports a lost transfer by disconnecting its
	// stream.
	CutMeansLostTransfer bool
}

// Classify identifies the failure in what b has just returned.
func (o *Outcome) Classify(b *backend.Backend) {
	o.Source = b
	if o.Err != nil {
		o.Failure = upstream.Classify(o.Err, 0)
		return
	}
	o.RawBody = o.Response.Body
	o.Cause = b.ReadError(o.Response)
	if o.Response.StatusCode >= http.StatusBadRequest {
		o.Took = upstream.TimeAtBackend(o.RawBody)
	}
	// An engine that is full, or that blames the request, is healthy.
	if o.Cause == dialect.UnknownCause {
		o.Failure = upstream.Classify(nil, o.Response.StatusCode)
	}
}

// Close releases the backend's response.
func (o *Outcome) Close() {
	if o.Response != nil {
		o.Response.Body.Close()
	}
	if o.Answer != nil {
		o.Answer.Release()
	}
	*o = Outcome{}
}

// RemovedBackend is the outcome for a backend that was removed after the decision.
func RemovedBackend() Outcome {
	return Outcome{Failure: upstream.ConnectFailure, Err: errors.New("the backend was removed")}
}

// Status is the status of the response, 0 for none.
func (o *Outcome) Status() int {
	if o.Response == nil {
		return 0
	}
	return o.Response.StatusCode
}

// EndSpan ends the attempt's part of a trace, if there is one.
func (o *Outcome) EndSpan(span observe.Span) {
	if span != nil {
		span.Attempted(o.Status(), o.FailureName())
	}
}

// FailureName is "" for no failure.
func (o *Outcome) FailureName() string {
	if o.Failure == upstream.NoFailure {
		return ""
	}
	return o.Failure.String()
}

// Retryable reports whether the failure has a known cause, and another backend may do better.
func (o *Outcome) Retryable() bool {
	switch o.Status() {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	switch o.Cause {
	case dialect.QueueFull, dialect.Paused, dialect.Unavailable, dialect.LoadFailed:
		return true
	}
	return o.Unfit || o.Err == ErrNoFirstOutput || o.EngineLost() || o.Defect != answer.NoDefect && !o.BlamesRequest()
}

// EngineLost reports whether there was no engine to respond: the connection failed, or it led back
// to a gateway.
func (o *Outcome) EngineLost() bool {
	return o.Failure == upstream.ConnectFailure || o.Failure == upstream.BrokenConnection || o.Status() == http.StatusLoopDetected
}

// BrokeUnderRequest reports whether the request may have killed the engine.
func (o *Outcome) BrokeUnderRequest() bool {
	return o.Failure == upstream.BrokenConnection && !errors.Is(o.Err, upstream.ErrStaleConnection) || o.FailedLate()
}

// HasInternalError reports whether the engine has returned an internal error that has no known
// cause, such as a 500.
func (o *Outcome) HasInternalError() bool {
	return o.Err == nil && !o.Retryable() && o.EngineFailure() == upstream.BadStatus
}

// ForbidRetry makes the failure tell the client not to send the request again.
func (o *Outcome) ForbidRetry() {
	if o.Err == nil {
		apierror.ForbidRetry(o.Response.Header)
		return
	}
	o.Err = &apierror.Error{
		Status: http.StatusBadGateway, Code: "backend_failed", NoRetry: true,
		Message: "Three engines went down while serving this request, so the request may crash engines. Don't send it again unchanged.",
	}
}

// BlamesRequest reports whether the engine blames the request itself.
func (o *Outcome) BlamesRequest() bool { return blamesRequest(o.Cause) }

// idMention matches the ways in which errors mention a request's id.
var idMention = regexp.MustCompile(`(?i)request[-_ ]id[^"]`)

// MentionsID reports whether a rejection mentions the request's id. One that only has it as a field
// does not.
func (o *Outcome) MentionsID() bool { return idMention.Match(o.errorText()) }

// quotedStreamOptions matches the field stream_options in a copy of the request, as JSON or as
// Python prints it.
var quotedStreamOptions = regexp.MustCompile(`stream_options\\*["']: ?\{`)

// RefusesStreamOptions reports whether a 4xx mentions the field stream_options. One that only
// quotes the request does not. A provider whose model has never accepted the field need not name
// it.
func (o *Outcome) RefusesStreamOptions(model string) bool {
	if o.isInvalid() && o.Cause != dialect.TooLong && o.Source.IsProvider() && !o.Source.Fields.TakesUsage(model) {
		return true
	}
	return o.Status()/100 == 4 && bytes.Contains(quotedStreamOptions.ReplaceAll(o.errorText(), nil), []byte("stream_options"))
}

// RefusesServiceTier reports whether a 400 or 422 mentions the field service_tier.
func (o *Outcome) RefusesServiceTier() bool {
	return o.isInvalid() && bytes.Contains(o.errorText(), []byte("service_tier"))
}

// BlamesField reports whether the engine's error complains about a field of the request. See
// dialect.BlamesField.
func (o *Outcome) BlamesField(field string) bool {
	return o.isInvalid() && dialect.BlamesField(o.Status(), o.errorText(), field)
}

func (o *Outcome) isInvalid() bool {
	return o.Status() == http.StatusBadRequest || o.Status() == http.StatusUnprocessableEntity
}

func (o *Outcome) errorText() []byte {
	text, _ := upstream.ErrorText(o.Response)
	if o.Answer != nil && o.Answer.Failed {
		text = o.Answer.ErrorText
	}
	return text
}

// Began reports whether the engine has begun a successful response.
func (o *Outcome) Began() bool {
	return o.Err == nil && o.Answer != nil && o.Answer.Success && !o.Answer.Failed
}

// Why says why a subrequest failed, without the engine's text, which may quote the prompt.
func (o *Outcome) Why() error {
	switch {
	case o.Err != nil:
		return o.FailureCause()
	case o.Status()/100 == 2:
		return errors.New("the stream reports an error")
	}
	return fmt.Errorf("status %d", o.Status())
}

// ErrNoFirstOutput says that a stream had no output within its limit.
var ErrNoFirstOutput = errors.New("the backend sent no output in time")

// ErrStopped says that an engine which is shutting down has aborted a response, of which the client
// has received nothing.
var ErrStopped = errors.New("the backend is shutting down")

// ErrTransferCut is a lost transfer at /v1/responses, where vLLM has no error event for it.
var ErrTransferCut = errors.New("the decode engine closed its stream before any output")

// End says how an attempt has ended.
type End uint8

// The ways in which an attempt can end.
const (
	// Open has not ended: its response is in progress.
	Open End = iota
	// Whole is a successful response that is complete.
	Whole
	// Refused had no output, and the engine has said so or was never reached. An error event that
	// blames the request counts as a rejection wherever it appears.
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

// End says how the attempt has ended, as far as its response has been read. Retries, the client's
// error, breakers, learning, limits, the access log and the metrics all use it.
func (o *Outcome) End() End {
	end := o.shownEnd()
	if o.AbortAsked && (end == Refused || end == Broken) {
		return Aborted
	}
	return end
}

// shownEnd is End for an attempt whose abort was not requested.
func (o *Outcome) shownEnd() End {
	a := o.Answer
	switch {
	case o.Err != nil && o.mayHaveWorked():
		return Broken
	case o.Err != nil, o.Status() >= 300:
		return Refused
	case a == nil:
		return Open
	case a.Defect != answer.NoDefect:
		return Broken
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
	case upstream.BrokenConnection, upstream.HeaderTimeout, upstream.StreamFailure:
		return true
	}
	return errors.Is(o.Err, context.Canceled)
}

// EngineFailure is what the attempt's end counts as for its backend's circuit breaker. An engine
// that is full or paused, or blames the request, is healthy.
func (o *Outcome) EngineFailure() upstream.Failure {
	end, a := o.End(), o.Answer
	switch {
	case end != Refused && end != Broken:
		return upstream.NoFailure
	case o.Err != nil, o.Status() >= 300:
		return o.Failure
	case a.Defect == answer.OtherModel, hasKnownCause(a.Cause):
		return upstream.NoFailure
	case end == Refused:
		return upstream.BadStatus
	}
	return upstream.StreamFailure
}

// FailureCause says for the log how a failed attempt has ended. It leaves out the engine's own
// message, which may quote the prompt.
func (o *Outcome) FailureCause() error {
	switch a := o.Answer; {
	case o.FoundDefect() != answer.NoDefect:
		return fmt.Errorf("the engine sent %s", o.FoundDefect())
	case o.Err != nil:
		return o.Err
	case o.Status() >= 300 || a == nil:
		return fmt.Errorf("the engine returned status %d", o.Status())
	case a.Failed:
		return errors.New("the engine's response reported an error")
	case a.Aborted:
		return errors.New("the engine aborted its response")
	case a.Err != nil && !errors.Is(a.Err, io.EOF):
		return fmt.Errorf("read the engine's response: %w", a.Err)
	}
	return errors.New("the engine's response ended early")
}

// hasKnownCause reports whether an error shows that its engine is healthy.
func hasKnownCause(c dialect.Cause) bool {
	return c != dialect.UnknownCause && c != dialect.Unavailable
}

func blamesRequest(c dialect.Cause) bool {
	return c == dialect.BadRequest || c == dialect.TooLong || c == dialect.NoSuchRank
}

// An engine may be behind a proxy, which returns 502, 503 or 504 for two different things. One is a
// rejection that has cost nothing: the engine is down. The other is lost work: the engine died
// while serving the request, or the proxy's timeout has expired. The time before the error tells
// them apart.
const (
	// minWorkTime is the time after which a 503 or 504 may mean lost work. A busy engine takes a
	// moment even to reject a request.
	minWorkTime = time.Second
	// minBreakTime is the same for a 502. A 502 says that a connection has failed, and a closed
	// port refuses at once.
	minBreakTime = 250 * time.Millisecond
)

// ParseEnvoyFailure returns what Envoy's own error text says of its connection to the engine:
// ConnectFailure if it has sent nothing, BrokenConnection if it has, and NoFailure for any other
// text.
func ParseEnvoyFailure(text []byte) upstream.Failure {
	says := func(words string) bool { return bytes.Contains(text, []byte(words)) }
	switch {
	case !says("upstream connect error or disconnect/reset before headers"):
		return upstream.NoFailure
	case says("connection failure"), says("connection timeout"), says("reset reason: overflow"):
		return upstream.ConnectFailure
	}
	return upstream.BrokenConnection
}

// FailedLate reports whether the attempt has ended in a 502, 503 or 504, or in such an error event,
// after its engine may have worked on it. An engine's known rejections don't count, such as those
// for a full queue.
func (o *Outcome) FailedLate() bool {
	switch status := o.Status(); {
	case o.Err != nil:
		return false
	case o.Cause == dialect.Unavailable:
		return o.Took >= minWorkTime
	case o.Failure != upstream.BadStatus, status < http.StatusBadGateway, status > http.StatusGatewayTimeout:
		return false
	}
	if failure := ParseEnvoyFailure(o.errorText()); failure != upstream.NoFailure {
		return failure == upstream.BrokenConnection
	}
	return o.Took >= minWorkTime || o.Status() == http.StatusBadGateway && o.Took >= minBreakTime
}

// ProxyLostEngine reports whether a proxy's connection to the engine has broken during the request.
func (o *Outcome) ProxyLostEngine() bool {
	return o.FailedLate() && (o.Status() == http.StatusBadGateway || ParseEnvoyFailure(o.errorText()) == upstream.BrokenConnection)
}

// CutAfter returns how long the attempt ran if a proxy's timeout may have ended it, and
// otherwise 0. Such a timeout shows as a 504, or as a disconnect in a response that has begun.
func (o *Outcome) CutAfter() time.Duration {
	a := o.Answer
	switch {
	case o.Status() == http.StatusGatewayTimeout && o.FailedLate():
		return o.Took
	case o.Err == ErrNoFirstOutput, a == nil, a.Failed, a.Aborted, a.Defect != answer.NoDefect, a.Err == upstream.ErrLost, a.Err == upstream.ErrPaused, o.End() != Broken:
		return 0
	}
	return upstream.TimeAtBackend(o.RawBody)
}

// RecoveryStep is what should follow a failure that only a pair of a prefill and a decode engine
// has.
type RecoveryStep uint8

// The steps of a recovery.
const (
	// NoRecovery leaves the outcome to the rules for one engine.
	NoRecovery RecoveryStep = iota
	// Reroute routes the request again, and takes nothing from the retry budget.
	Reroute
	// OtherPrefill tries another prefill engine if there is one and the retry budget allows it, and
	// otherwise sends the request to one engine.
	OtherPrefill
	// OtherPair sends both subrequests again if the retry budget allows it.
	OtherPair
)

// Recovery is what an attempt with a disaggregated request adds to its Outcome. The zero value asks
// for nothing.
type Recovery struct {
	Step RecoveryStep
	// Failed are the backends that the next attempt should avoid, as far as other backends can take
	// their place.
	Failed []*fleet.Backend
	// EndsSplitting says that the router must not disaggregate the request again.
	EndsSplitting bool
	// Exhausted says that the model's engines have had the request as often as a disaggregated
	// request allows.
	Exhausted bool
}

// SendWhole is the recovery that routes the request again without disaggregating it.
func SendWhole(failed ...*fleet.Backend) Recovery {
	return Recovery{Step: Reroute, Failed: failed, EndsSplitting: true}
}
