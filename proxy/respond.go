package proxy

import (
	"cmp"
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/state/cbr"
)

// respond gives the client the outcome of the last attempt. If that has no response, or only shows
// that its backend is unfit, an earlier backend's refusal says more.
func (x *exchange) respond(o *outcome, refusal *http.Response) error {
	if refusal != nil && (o.resp == nil || o.refused) {
		o.close()
		o.resp = refusal
	}
	if o.resp != nil && backend.IsIncompleteError(o.resp) {
		return incompleteRefusal(o.resp)
	}
	switch x.awaitOutput(o); {
	case o.err == errClientGone:
		return o.err
	case o.err != nil:
		return x.upstreamError(o.err)
	case o.status() == http.StatusSwitchingProtocols:
		return x.tunnel(o.resp)
	}
	a := o.answer
	x.result.FirstByte = time.Since(x.result.Began)
	x.noteBegin(a)
	x.releaseBody(a.resp)
	x.releaseSocketSlot() // a refusal may be long, and is no WebSocket
	if !a.continuesStream() && x.client.keepalive.stop() {
		x.client.refuseInStream(a)
		return nil
	}
	x.sendHeader(a)
	return x.copyBody(a)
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
func (x *exchange) sendHeader(a *answer) {
	c := &x.client
	c.status, c.started = a.resp.StatusCode, true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	if c.keepalive.pause() {
		return
	}
	c.stripBackendCORS(a.resp.Header)
	c.copyHeader(a.resp.Header)
	x.setRoutingHeaders(c.w.Header())
	if a.scanner.events {
		c.w.Header()[nginxBufferingHeader] = []string{"no"}
		delete(c.w.Header(), "Content-Length") // comments or an error event may be added
	}
	c.w.WriteHeader(c.status)
}

// copyBody sends the body chunk by chunk.
func (x *exchange) copyBody(a *answer) error {
	c := &x.client
	out := c.newWriter(a.scanner.events || a.resp.ContentLength < 0)
	err := c.sendChunk(a, out)
	for err == nil && a.err == nil {
		a.read()
		x.noteBegin(a)
		err = c.sendChunk(a, out)
	}
	c.keepalive.stop()
	gone := c.hasLeft()
	if (err != nil || gone && !a.delivered()) && !a.scanner.failed { // clients leave at an error event, which still counts
		x.chargeUsage(a)
		return errClientGone
	}
	if gone || err != nil {
		a.err = io.EOF
	}
	x.finishResponse(a, out)
	return nil
}

// sendChunk sends what was read last. Keep-alive comments may come between a stream's events.
func (c *client) sendChunk(a *answer, out *clientWriter) error {
	if len(a.chunk) == 0 {
		return nil
	}
	a.midEvent = !a.endsEvent(a.chunk)
	a.sent += int64(len(a.chunk))
	if a.err == io.EOF && len(a.resp.Trailer) == 0 { // it leaves in one write with the response's end
		c.keepalive.stop()
		out.flush, out.disarm = false, false
	} else if c.keepalive != nil && a.continuesStream() {
		return c.keepalive.write(a.chunk, !a.midEvent)
	}
	return out.write(a.chunk)
}

// finishResponse ends the response as the backend did. A broken stream gets its API's error event, and
// then its connection is cut.
func (x *exchange) finishResponse(a *answer, out *clientWriter) {
	a.scanner.end()
	switch {
	case a.broken():
		x.chargeUsage(a)
		x.p.metrics.brokenStreams.Inc()
		fault := shuttingDown()
		if !x.client.isCutOff() {
			x.reportToBreaker(backend.StreamFailure)
			fault = &apierror.Error{Status: http.StatusBadGateway, Code: "stream_broken", Message: cmp.Or(stallReason(a.err), "The backend's stream ended before it was complete.")}
		}
		if a.scanner.events && !a.scanner.compressed {
			out.write(a.streamErrorEvent(fault, &x.client)) // best effort: the connection is cut next
		}
		out.rc.Flush()
		x.client.aborted = true
		return
	case a.scanner.failed:
		if a.scanner.errorCause == backend.UnknownCause {
			x.reportToBreaker(backend.StreamFailure)
		}
		x.p.metrics.engineErrors.Inc()
	case a.success:
		x.reportSuccess()
		x.learnUsage(a)
	}
	for name, values := range a.resp.Trailer {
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
func (x *exchange) learnUsage(a *answer) {
	e, model := x.client.endpoint, x.routing.parsed.Model
	u, reported := x.chargeUsage(a)
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(model).Inc()
		}
		return
	}
	if a.prefillUsage.prompt > 0 { // to some decode engines all that they received is cached
		u.cached = min(a.prefillUsage.cached, u.prompt)
	}
	x.result.PromptTokens, x.result.CachedTokens, x.result.OutputTokens = u.prompt, u.cached, u.completion
	x.p.metrics.usage(model, u)
	if a.scanner.decodeLeg { // the cached tokens are not this engine's
		x.ticket.Observe(u.prompt, -1)
		return
	}
	if !e.native || u.cached >= 0 { // Ollama may count only what it computed
		x.ticket.Observe(u.prompt, u.cached)
	}
	x.ticket.ObservePrefill(a.scanner.nativeUsage.prefill())
	x.query.Observe(x.ticket, u.prompt, u.cached)
}
