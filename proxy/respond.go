package proxy

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/state/cbr"
)

// respond gives the client the outcome of the last attempt. If that has no response, or only shows
// that its backend is unfit, an earlier backend's refusal says more.
func (x *exchange) respond(o *attempt.Outcome, refusal *http.Response) error {
	if refusal != nil && (o.Response == nil || o.Refused) {
		o.Close()
		o.Response = refusal
	}
	if o.Response != nil && backend.IsIncompleteError(o.Response) {
		return incompleteRefusal(o.Response)
	}
	switch x.awaitOutput(o); {
	case o.Err == errClientGone:
		return o.Err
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
	if !a.TakesComments() && x.client.keepalive.stop() {
		x.client.refuseInStream(a)
		return nil
	}
	x.sendHeader(a)
	return x.copyBody(o)
}

// noteOutput limits the answer's pauses once it has begun.
func (x *exchange) noteOutput(o *attempt.Outcome) {
	if x.noteBegin(&o.Answer.Scanner) {
		backend.LimitPauses(o.RawBody, x.cfg.StreamIdle)
	}
}

// releaseBody releases the request's body and chain once the answer has begun, since a stream may last
// for minutes.
func (x *exchange) releaseBody(resp *http.Response) {
	if b, ok := resp.Body.(interface{ TryRelease() bool }); ok && b.TryRelease() {
		if x.body.release(); x.ticket.Spent() {
			x.routing.releaseChain()
		}
	}
}

// nginxBufferingHeader switches off nginx's buffering of a stream.
const nginxBufferingHeader = "X-Accel-Buffering"

// sendHeader sends the status and the headers, unless keep-alive comments have sent theirs.
func (x *exchange) sendHeader(a *answer.Reader) {
	c := &x.client
	c.status, c.started = a.Response.StatusCode, true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	if c.keepalive.pause() {
		return
	}
	c.stripBackendCORS(a.Response.Header)
	c.copyHeader(a.Response.Header)
	x.setRoutingHeaders(c.w.Header())
	if a.Events {
		c.w.Header()[nginxBufferingHeader] = []string{"no"}
		delete(c.w.Header(), "Content-Length") // comments or an error event may be added
	}
	c.w.WriteHeader(c.status)
}

// copyBody sends the body chunk by chunk.
func (x *exchange) copyBody(o *attempt.Outcome) error {
	c, a := &x.client, o.Answer
	out := c.newWriter(a.Events || a.Response.ContentLength < 0)
	err := c.sendChunk(a, out)
	for err == nil && a.Err == nil {
		a.Next()
		x.noteOutput(o)
		err = c.sendChunk(a, out)
	}
	c.keepalive.stop()
	gone := c.hasLeft()
	if (err != nil || gone && !a.Delivered()) && !a.Failed { // clients leave at an error event, which still counts
		x.chargeUsage(a)
		return errClientGone
	}
	if gone || err != nil {
		a.Err = io.EOF
	}
	x.finishResponse(a, out)
	return nil
}

// sendChunk sends what was read last. Keep-alive comments may come between a stream's events.
func (c *client) sendChunk(a *answer.Reader, out *clientWriter) error {
	if len(a.Chunk) == 0 {
		return nil
	}
	if a.Err == io.EOF && len(a.Response.Trailer) == 0 { // it leaves in one write with the response's end
		c.keepalive.stop()
		out.flush, out.disarm = false, false
	} else if c.keepalive != nil && a.TakesComments() {
		return c.keepalive.write(a.Chunk, !a.MidEvent())
	}
	return out.write(a.Chunk)
}

// finishResponse ends the response as the backend did. A broken stream gets its API's error event, and
// then its connection is cut.
func (x *exchange) finishResponse(a *answer.Reader, out *clientWriter) {
	a.End()
	switch {
	case a.Broken():
		x.chargeUsage(a)
		x.p.metrics.brokenStreams.Inc()
		fault := shuttingDown()
		if !x.client.isCutOff() {
			x.reportToBreaker(backend.StreamFailure)
			fault = &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: cmp.Or(stallReason(a.Err), "The backend's stream ended before it was complete.")}
		}
		out.write(a.ErrorEvent(fault, x.client.id)) // best effort: the connection is cut next
		out.rc.Flush()
		x.client.aborted = true
		return
	case a.Failed:
		if a.Cause == backend.UnknownCause {
			x.reportToBreaker(backend.StreamFailure)
		}
		x.p.metrics.engineErrors.Inc()
	case a.Success:
		x.reportSuccess()
		x.learnUsage(a)
	}
	for name, values := range a.Response.Trailer {
		if name != "Content-Length" && !slices.Contains(hopByHop, name) {
			x.client.w.Header()[http.TrailerPrefix+name] = values
		}
	}
}

// reportSuccess closes the backend's breaker. An engine that can't compute may still count tokens,
// so such an answer leaves the count of failures alone.
func (x *exchange) reportSuccess() {
	if x.client.endpoint.computes {
		x.reportToBreaker(backend.NoFailure)
	}
}

// learnUsage passes the engine's token counts to the limits, the router, the KV index and metrics.
func (x *exchange) learnUsage(a *answer.Reader) {
	e, model := x.client.endpoint, x.routing.parsed.Model
	u, reported := x.chargeUsage(a)
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(model).Inc()
		}
		return
	}
	if a.PrefillUsage.Prompt > 0 { // to some decode engines all that they received is cached
		u.Cached = min(a.PrefillUsage.Cached, u.Prompt)
	}
	x.result.PromptTokens, x.result.CachedTokens, x.result.OutputTokens = u.Prompt, u.Cached, u.Completion
	x.p.metrics.usage(model, u)
	if a.DecodeLeg { // the cached tokens are not this engine's
		x.ticket.Observe(u.Prompt, -1)
		return
	}
	if !e.native || u.Cached >= 0 { // Ollama may count only what it computed
		x.ticket.Observe(u.Prompt, u.Cached)
	}
	x.ticket.ObservePrefill(a.Prefill())
	x.query.Observe(x.ticket, u.Prompt, u.Cached)
}
