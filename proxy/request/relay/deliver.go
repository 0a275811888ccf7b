package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"kvca/internal/printable"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/upstream"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/router"
)

// Deliver gives the client the try's outcome. An error means that the client has left, or has yet
// to get that error.
func (c *Responder) Deliver(t *Try) error {
	o := &t.Outcome
	if o.Response != nil && upstream.IsIncompleteError(o.Response) {
		return IncompleteRefusal(o.Response)
	}
	t.awaitOutput()
	switch {
	// Another engine might have taken the request.
	case t.End == attempt.Aborted && (o.Err != nil || o.Retryable() || o.Cause == dialect.TooLong):
		return t.AbortedError()
	case o.Err != nil:
		return ClientError(t.Prompt, o.Err)
	case o.Status() == http.StatusSwitchingProtocols:
		return c.tunnel(t)
	}
	a := o.Answer
	c.call.Record.FirstByte = time.Since(c.call.Record.Began)
	t.Feedback.NoteOutput(o)
	t.releaseBody(a.Response)
	c.call.ReleaseSocketPermit() // a rejection may be long, and is not a WebSocket
	if !a.TakesComments() && c.keepalive.stop() {
		c.refuseInStream(a, o.Cause)
		return nil
	}
	c.sendHeader(t)
	return c.copyBody(t)
}

// releaseBody releases the request if the response's backend has been sent all of it.
func (t *Try) releaseBody(resp *http.Response) {
	if b, ok := resp.Body.(interface{ TryRelease() bool }); ok && b.TryRelease() {
		t.ReleaseRequest()
	}
}

// sendHeader sends the status and the headers, unless keep-alives have sent theirs.
func (c *Responder) sendHeader(t *Try) {
	a := t.Outcome.Answer
	c.call.Record.Status, c.started = a.Response.StatusCode, true
	c.call.Env.Metrics.CountFallback(t.Prompt.FallbackFor())
	if c.keepalive.pause() {
		a.DropByteOrderMark()
		return
	}
	t.SetAnswerHeader(a.Response.Header, a.Events)
	c.w.WriteHeader(c.call.Record.Status)
}

// copyBody sends the body chunk by chunk.
func (c *Responder) copyBody(t *Try) error {
	o, a := &t.Outcome, t.Outcome.Answer
	out := c.newWriter(a.Events || a.Response.ContentLength < 0)
	err := c.sendChunk(t, out)
	for err == nil && a.Err == nil && !a.Suspended() {
		a.Next()
		if !c.call.Record.HadOutput {
			t.Feedback.NoteOutput(o)
			t.releaseSpentChain()
		}
		t.Reservation.ChargeText(a.StreamedText())
		err = c.sendChunk(t, out)
	}
	c.keepalive.stop()
	fault := t.FinishAnswer(err)
	if c.call.Record.Abandoned {
		return intake.ErrClientGone
	}
	c.finishResponse(t, out, fault)
	return nil
}

// sendChunk sends what was read last. The bytes before an error event or an abort are sent without
// waiting for Judge.
func (c *Responder) sendChunk(t *Try, out *clientWriter) error {
	a := t.Outcome.Answer
	t.Feedback.NoteChunk(&a.Scanner)
	err := c.sendPiece(t, out)
	if err != nil || !a.Suspended() {
		return err
	}
	t.Judge()
	return c.sendPiece(t, out)
}

// sendPiece sends what the client may have. Keep-alives may come between a stream's events.
func (c *Responder) sendPiece(t *Try, out *clientWriter) error {
	a, piece := t.Outcome.Answer, t.Take()
	if len(piece) == 0 {
		return nil
	}
	// The piece is sent in one write with the response's end.
	if a.Err == io.EOF && len(a.Response.Trailer) == 0 && !a.Suspended() {
		c.keepalive.stop()
		out.flush = false
	} else if c.keepalive != nil && a.TakesComments() {
		return c.keepalive.write(piece, !a.MidEvent())
	}
	return out.write(piece)
}

// finishResponse ends the response as the backend did. With an error, a stream gets its API's error
// event, and then the connection is closed.
func (c *Responder) finishResponse(t *Try, out *clientWriter, fault *apierror.Error) {
	a := t.Outcome.Answer
	if fault != nil {
		// This is best effort, since the connection is closed next.
		out.write(a.ErrorEvent(fault, c.call.Client.ID))
		out.rc.Flush()
		c.aborted = true
		return
	}
	for name, values := range a.Response.Trailer {
		if !t.isProvider && name != "Content-Length" && !slices.Contains(intake.HopByHop, name) {
			c.call.Client.Header[http.TrailerPrefix+name] = values
		}
	}
}

// nginxBufferingHeader switches off nginx's buffering of a stream.
const nginxBufferingHeader = "X-Accel-Buffering"

// SetAnswerHeader completes the client's header with a backend's, which it changes.
func (t *Try) SetAnswerHeader(from http.Header, stream bool) {
	c := &t.Call.Client
	c.StripBackendCORS(from)
	c.CopyHeader(from)
	t.setRoutingHeaders(c.Header)
	if stream {
		c.Header[nginxBufferingHeader] = []string{"no"}
	}
	// Keep-alives or an error event may be added, and counts and ids may change.
	if stream || t.countLimit != nil || t.signer != nil {
		delete(c.Header, "Content-Length")
	}
}

// setRoutingHeaders reports the model of a fallback, and adds the debug headers.
func (t *Try) setRoutingHeaders(h http.Header) {
	if t.Prompt.FallbackFor() != "" && h["X-Kvca-Model"] == nil {
		h["X-Kvca-Model"] = []string{printable.Line(t.Prompt.Parsed.Model)}
	}
	if !t.Call.Config.DebugHeaders {
		return
	}
	d := &t.Reservation.Ticket.Decision
	h["X-Kvca-Node"] = []string{t.Call.Config.Node}
	h["X-Kvca-Backend"] = []string{d.Backend}
	h["X-Kvca-Reason"] = []string{string(d.Reason)}
	h["X-Kvca-Matched-Blocks"] = []string{strconv.Itoa(d.MatchedBlocks)}
	h["X-Kvca-Chain-Blocks"] = []string{strconv.Itoa(d.ChainBlocks)}
	if tokens, ok := t.Reservation.Ticket.Predicted(); ok {
		h["X-Kvca-Predicted-Tokens"] = []string{strconv.FormatInt(tokens, 10)}
	}
	if d.Rank != nil {
		h["X-Kvca-Rank"] = []string{strconv.Itoa(*d.Rank)}
	}
	if d.Prefill != "" {
		h["X-Kvca-Prefill-Backend"] = []string{d.Prefill}
	}
	if d.Index != "" {
		h["X-Kvca-Index"] = []string{d.Index}
	}
	if d.Fallback != "" {
		h["X-Kvca-Fallback"] = []string{d.Fallback}
	}
}

func (t *Try) setEnd(end attempt.End) {
	t.End = end
	t.Call.Record.End = end.String()
}

// Judge says how an attempt has ended so far, once it has found out whether an abort was asked for.
// An error event or an abort of the engine stays withheld from the client only if the attempt is
// broken.
func (t *Try) Judge() attempt.End {
	o := &t.Outcome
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

// wasAbortAsked reports whether the client or a command has ended an attempt. A command may have
// gone to the engine directly, so an abort counts as asked for unless the engine is stopping.
// Finding that out may take seconds.
func (t *Try) wasAbortAsked() bool {
	o := &t.Outcome
	a := o.Answer
	switch {
	case o.Stopping:
		return false
	case o.Err != nil:
		return t.Call.Client.HasLeft() || t.Prompt.IsAborted()
	case a == nil, !a.Success, errors.Is(a.Err, context.Canceled):
		return t.Prompt.IsAborted()
	// An abort that the engines have rejected ends nothing later.
	case t.Call.Env.Enforcer.IsActive() && t.Prompt.IsAborted():
		return true
	case a.Failed, !a.Aborted, a.Defect != answer.NoDefect:
		return false
	}
	o.Stopping = o.Source != nil && o.Source.StopCheck.IsStopping(t.Call.Client.Request.Context(), t.sentAt)
	return !o.Stopping
}

// noteClientLeft aborts the attempt if the client has left before the response's end. If it has
// left later, the response counts as ended. So does one with an error event, at which clients
// leave.
func (t *Try) noteClientLeft(writeErr error) {
	o := &t.Outcome
	a, gone := o.Answer, t.Call.Client.HasLeft()
	switch {
	case (writeErr != nil || gone && !a.Delivered()) && !a.Failed && !o.Stopping:
		t.Call.Record.Abandoned = true
		a.Err = intake.ErrClientGone
		o.AbortAsked = true
	case writeErr != nil, gone:
		a.Err = io.EOF
	}
}

// NoteEnd counts an attempt's end, and tells the pool. It does nothing for an attempt that is still
// open, or whose end it has noted.
func (t *Try) NoteEnd() {
	o := &t.Outcome
	if t.End != attempt.Open {
		return
	}
	t.setEnd(t.Judge())
	if t.End == attempt.Open {
		return
	}
	t.Call.Env.Metrics.Attempts[t.End].Inc()
	t.Feedback.NoteFailure(o)
	if o.Answer != nil && o.Answer.Failed {
		t.Call.Env.Metrics.EngineErrors.Inc()
	}
}

// FinishAnswer ends a response that the client has received, in full or in part. It charges for the
// response, and learns from it if it is complete. writeErr is the error of the last write to the
// client. It returns the gateway's error if that is to follow, and else nil.
func (t *Try) FinishAnswer(writeErr error) *apierror.Error {
	o := &t.Outcome
	a := o.Answer
	t.noteClientLeft(writeErr)
	t.NoteEnd()
	a.Abandon()
	t.Call.Record.Chunks = a.Chunks
	if !t.Call.Record.Abandoned {
		t.Feedback.NoteJobStatus(&a.Scanner)
	}
	if t.End == attempt.Whole || a.HadOutput() || a.Success && t.Call.Record.Abandoned {
		t.Feedback.RecordUsage(&a.Scanner)
	}
	switch t.End {
	case attempt.Whole:
		t.Feedback.ReportSuccess()
		t.Feedback.LearnOutput(&a.Scanner)
		t.Feedback.LearnUsage(o)
	case attempt.Refused:
		// The response's status does not show that.
		t.Call.Record.Broken = a.Success && o.EngineFailure() != upstream.NoFailure
	case attempt.Broken:
		t.Call.Record.Broken = true
		t.Call.Env.Metrics.BrokenStreams.Inc()
	}
	t.Feedback.RecordAccount()
	if t.Call.Record.Abandoned || !a.Suspended() && !a.CutOff() {
		return nil
	}
	fault := t.endError(a)
	t.Call.Record.Code = fault.Code
	return fault
}

// ClientError is the client's error for a prompt that has got no backend, or no response from its
// backend.
func ClientError(p *prompt.Prompt, err error) error {
	if own, ok := err.(*apierror.Error); ok {
		return own
	}
	switch {
	case !errors.Is(err, router.ErrNoBackend):
		return p.WithFallbackNote(attemptError(err))
	case p.WouldBeCut():
		return cmp.Or(p.RefusalForLength(), error(p.WithFallbackNote(prompt.ErrLongerContextAway)))
	case p.Call.Record.Attempts > 0:
		return p.WithFallbackNote(&apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "Every backend that was tried failed before it responded. Try again."})
	}
	list, _ := p.Call.Env.Pool.Model(p.Parsed.Model)
	return p.WithFallbackNote(prompt.NoBackend(list))
}

// attemptError is the client's error for an attempt that got no response.
func attemptError(err error) *apierror.Error {
	if own, ok := err.(*apierror.Error); ok {
		return own
	}
	if err == attempt.ErrStopped {
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: stoppedMessage}
	}
	if why := stallReason(err); why != "" {
		return &apierror.Error{Status: http.StatusGatewayTimeout, Code: "backend_timeout", Message: why}
	}
	switch upstream.Classify(err, 0) {
	case upstream.HeaderTimeout:
		return &apierror.Error{Status: http.StatusGatewayTimeout, Code: "backend_timeout", Message: "The backend did not respond in time."}
	case upstream.LocalFailure:
		return apierror.Unavailable("gateway_busy", "The gateway is out of connections. Try again shortly.")
	case upstream.ConnectFailure:
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_unreachable", Message: "The backend could not be reached. Try again."}
	default:
		return &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: "The backend closed the connection before it responded. Try again."}
	}
}

// stallReason tells a client why the gateway stopped waiting for a backend; "" if it did not.
func stallReason(err error) string {
	switch {
	case errors.Is(err, upstream.ErrLost):
		return "The backend stopped responding: it is frozen or makes no progress, its host is gone, or it needs a longer --lost-after. Try again."
	case errors.Is(err, upstream.ErrPaused):
		return "The backend's stream paused for longer than --stream-idle. Try again."
	case errors.Is(err, attempt.ErrNoFirstOutput):
		return "The backend sent no output within --first-output-timeout. Try again."
	}
	return ""
}

// AbortedError is the error for an attempt that was ended on request before any output. Its engine
// may have computed the prompt, so a client that has left is charged the estimate.
func (t *Try) AbortedError() error {
	if !t.Call.Client.HasLeft() {
		return prompt.ErrAborted
	}
	t.Feedback.EstimatePrompt()
	return intake.ErrClientGone
}

// endError is the client's error for a response that has begun and is not complete.
func (t *Try) endError(a *answer.Reader) *apierror.Error {
	switch {
	case t.Call.Client.IsCutOff():
		return intake.ShuttingDown()
	case t.End == attempt.Aborted:
		return prompt.ErrAborted
	case a.Defect == answer.TruncatedPrompt:
		return t.Prompt.TruncationError(t.Outcome.Source)
	case a.Defect != answer.NoDefect:
		return attempt.DefectError(&a.Scanner)
	}
	message := cmp.Or(stallReason(a.Err), "The backend's stream ended before it was complete.")
	if a.Suspended() && a.Failed {
		message = "The backend failed before its stream was complete: " + apierror.EngineText(a.ErrorText)
	} else if a.Suspended() {
		message = stoppedMessage
	}
	return &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: message}
}

const stoppedMessage = "The backend is shutting down, and has aborted the response before it was complete. Try again."

// IncompleteRefusal replaces an engine's error whose body is incomplete. It keeps the status.
func IncompleteRefusal(resp *http.Response) *apierror.Error {
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After")) // a date is left out
	return &apierror.Error{
		Status: resp.StatusCode, Code: "backend_refused", RetryAfter: seconds, NoRetry: resp.Header.Get("X-Should-Retry") == "false",
		Message: fmt.Sprintf("The backend returned status %d, but the body of its error stalled, was incomplete or was too long.", resp.StatusCode),
	}
}
