package proxy

import (
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
)

// respond gives the client an outcome.
func (x *exchange) respond(o *attempt.Outcome) error {
	if o.Response != nil && backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	switch x.awaitOutput(o); {
	case x.end == attempt.Aborted && (o.Err != nil || o.Retryable()):
		return x.abortedError()
	case o.Err != nil:
		return x.upstreamError(o.Err)
	case o.Status() == http.StatusSwitchingProtocols:
		return x.tunnel(o.Response)
	}
	a := o.Answer
	x.result.FirstByte = time.Since(x.result.Began)
	x.noteOutput(o)
	x.releaseBody(a.Response)
	x.releaseSocketSlot() // a refusal may be long, and is no WebSocket
	if !a.TakesComments() && x.out.keepalive.stop() {
		x.out.refuseInStream(a, o.Cause)
		return nil
	}
	x.sendHeader(a)
	return x.copyBody(o)
}

// releaseBody releases the request if the response's backend has been sent all of it.
func (x *exchange) releaseBody(resp *http.Response) {
	if b, ok := resp.Body.(interface{ TryRelease() bool }); ok && b.TryRelease() {
		x.releaseRequest()
	}
}

// nginxBufferingHeader switches off nginx's buffering of a stream.
const nginxBufferingHeader = "X-Accel-Buffering"

// sendHeader sends the status and the headers, unless keep-alive comments have sent theirs.
func (x *exchange) sendHeader(a *answer.Reader) {
	c := &x.out
	c.status, c.started = a.Response.StatusCode, true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	if c.keepalive.pause() {
		return
	}
	x.setAnswerHeader(a.Response.Header, a.Events)
	c.w.WriteHeader(c.status)
}

// copyBody sends the body chunk by chunk.
func (x *exchange) copyBody(o *attempt.Outcome) error {
	c, a := &x.out, o.Answer
	out := c.newWriter(a.Events || a.Response.ContentLength < 0)
	err := x.sendChunk(o, out)
	for err == nil && a.Err == nil && !a.Suspended() {
		a.Next()
		if !x.begun {
			x.noteOutput(o)
			x.releaseSpentChain()
		}
		err = x.sendChunk(o, out)
	}
	c.keepalive.stop()
	fault := x.finishAnswer(o, err)
	if x.result.Abandoned {
		return errClientGone
	}
	x.finishResponse(a, out, fault)
	return nil
}

// sendChunk sends what was read last. What stands before an error event or an abort does not wait for the judgement.
func (x *exchange) sendChunk(o *attempt.Outcome, out *clientWriter) error {
	a := o.Answer
	err := x.out.sendPiece(a, out)
	if err != nil || !a.Suspended() {
		return err
	}
	x.judge(o)
	return x.out.sendPiece(a, out)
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
func (x *exchange) finishResponse(a *answer.Reader, out *clientWriter, fault *apierror.Error) {
	if fault != nil {
		out.write(a.ErrorEvent(fault, x.client.id)) // best effort: the connection is cut next
		out.rc.Flush()
		x.out.aborted = true
		return
	}
	for name, values := range a.Response.Trailer {
		if name != "Content-Length" && !slices.Contains(hopByHop, name) {
			x.client.header[http.TrailerPrefix+name] = values
		}
	}
}
