package relay

import (
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/intake"
)

// Deliver gives the client the try's outcome. An error means that the client has left, or is still to get that error.
func (c *Responder) Deliver(t *Try) error {
	o := &t.Outcome
	if o.Response != nil && backend.IsIncompleteError(o.Response) {
		return IncompleteRefusal(o.Response)
	}
	t.awaitOutput()
	switch {
	case t.End == attempt.Aborted && (o.Err != nil || o.Retryable()):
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
	c.call.ReleaseSocketSlot() // a refusal may be long, and is no WebSocket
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
	c.finishResponse(a, out, fault)
	return nil
}

// sendChunk sends what was read last. What stands before an error event or an abort does not wait for the judgement.
func (c *Responder) sendChunk(t *Try, out *clientWriter) error {
	a := t.Outcome.Answer
	t.Feedback.NoteChunk(&a.Scanner)
	err := c.sendPiece(a, out)
	if err != nil || !a.Suspended() {
		return err
	}
	t.Judge()
	return c.sendPiece(a, out)
}

// sendPiece sends what the client may have. Keep-alives may come between a stream's events.
func (c *Responder) sendPiece(a *answer.Reader, out *clientWriter) error {
	piece := a.Take()
	if len(piece) == 0 {
		return nil
	}
	if a.Err == io.EOF && len(a.Response.Trailer) == 0 && !a.Suspended() { // it leaves in one write with the response's end
		c.keepalive.stop()
		out.flush = false
	} else if c.keepalive != nil && a.TakesComments() {
		return c.keepalive.write(piece, !a.MidEvent())
	}
	return out.write(piece)
}

// finishResponse ends the response as the backend did. With a fault, a stream gets its API's error event, and
// then the connection is cut.
func (c *Responder) finishResponse(a *answer.Reader, out *clientWriter, fault *apierror.Error) {
	if fault != nil {
		out.write(a.ErrorEvent(fault, c.call.Client.ID)) // best effort: the connection is cut next
		out.rc.Flush()
		c.aborted = true
		return
	}
	for name, values := range a.Response.Trailer {
		if name != "Content-Length" && !slices.Contains(intake.HopByHop, name) {
			c.call.Client.Header[http.TrailerPrefix+name] = values
		}
	}
}
