package proxy

import (
	"io"
	"net/http"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
)

// deliver gives the client the try's outcome. An error means that the client has left, or is still to get that error.
func (c *responder) deliver(t *try) error {
	o := &t.outcome
	if o.Response != nil && backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	t.awaitOutput()
	switch {
	case t.end == attempt.Aborted && (o.Err != nil || o.Retryable()):
		return t.abortedError()
	case o.Err != nil:
		return clientError(t.prompt, o.Err)
	case o.Status() == http.StatusSwitchingProtocols:
		return c.tunnel(t)
	}
	a := o.Answer
	c.call.record.FirstByte = time.Since(c.call.record.Began)
	t.feedback.noteOutput(o)
	t.releaseBody(a.Response)
	c.call.releaseSocketSlot() // a refusal may be long, and is no WebSocket
	if !a.TakesComments() && c.keepalive.stop() {
		c.refuseInStream(a, o.Cause)
		return nil
	}
	c.sendHeader(t)
	return c.copyBody(t)
}

// releaseBody releases the request if the response's backend has been sent all of it.
func (t *try) releaseBody(resp *http.Response) {
	if b, ok := resp.Body.(interface{ TryRelease() bool }); ok && b.TryRelease() {
		t.releaseRequest()
	}
}

// sendHeader sends the status and the headers, unless keep-alive comments have sent theirs.
func (c *responder) sendHeader(t *try) {
	a := t.outcome.Answer
	c.call.record.Status, c.started = a.Response.StatusCode, true
	c.call.env.metrics.countFallback(t.prompt.fallbackFor())
	if c.keepalive.pause() {
		return
	}
	t.setAnswerHeader(a.Response.Header, a.Events)
	c.w.WriteHeader(c.call.record.Status)
}

// copyBody sends the body chunk by chunk.
func (c *responder) copyBody(t *try) error {
	o, a := &t.outcome, t.outcome.Answer
	out := c.newWriter(a.Events || a.Response.ContentLength < 0)
	err := c.sendChunk(t, out)
	for err == nil && a.Err == nil && !a.Suspended() {
		a.Next()
		if !c.call.record.hadOutput {
			t.feedback.noteOutput(o)
			t.releaseSpentChain()
		}
		err = c.sendChunk(t, out)
	}
	c.keepalive.stop()
	fault := t.finishAnswer(err)
	if c.call.record.Abandoned {
		return errClientGone
	}
	c.finishResponse(a, out, fault)
	return nil
}

// sendChunk sends what was read last. What stands before an error event or an abort does not wait for the judgement.
func (c *responder) sendChunk(t *try, out *clientWriter) error {
	a := t.outcome.Answer
	err := c.sendPiece(a, out)
	if err != nil || !a.Suspended() {
		return err
	}
	t.judge()
	return c.sendPiece(a, out)
}

// sendPiece sends what the client may have. Keep-alive comments may come between a stream's events.
func (c *responder) sendPiece(a *answer.Reader, out *clientWriter) error {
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
func (c *responder) finishResponse(a *answer.Reader, out *clientWriter, fault *apierror.Error) {
	if fault != nil {
		out.write(a.ErrorEvent(fault, c.call.client.id)) // best effort: the connection is cut next
		out.rc.Flush()
		c.aborted = true
		return
	}
	for name, values := range a.Response.Trailer {
		if name != "Content-Length" && !isHopByHop(name) {
			c.call.client.header[http.TrailerPrefix+name] = values
		}
	}
}
