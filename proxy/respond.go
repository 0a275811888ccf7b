package proxy

import (
	"io"
	"net/http"
	"slices"
	"time"

	"kvca/proxy/backend"
	"kvca/state/cbr"
)

// respond gives the client the outcome of the last attempt. If that has no response, an earlier
// backend's refusal says more than an error of the gateway.
func (x *exchange) respond(o, refusal *outcome) error {
	if o.resp == nil && refusal.resp != nil {
		o = refusal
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
	x.lighten(a.resp)
	x.givePlace() // a refusal may be long, and is no WebSocket
	if !a.continuesStream() && x.client.keepalive.stop() {
		x.client.refuseInStream(a)
		return nil
	}
	x.start(a)
	return x.copy(a)
}

// lighten releases the request's body and chain once the answer has begun, since a stream may last
// for minutes.
func (x *exchange) lighten(resp *http.Response) {
	if b, ok := resp.Body.(interface{ TryRelease() bool }); ok && b.TryRelease() {
		if x.body.release(); x.ticket.Spent() {
			x.routing.releaseParser()
		}
	}
}

// unbuffered is the header by which nginx is told to pass a stream on as it comes.
const unbuffered = "X-Accel-Buffering"

// start sends the status and the headers, unless keep-alive comments have sent theirs.
func (x *exchange) start(a *answer) {
	c := &x.client
	c.status, c.started = a.resp.StatusCode, true
	x.p.metrics.countFallback(x.routing.models.fallbackFor)
	if c.keepalive.pause() {
		return
	}
	c.ownSharing(a.resp.Header)
	c.copyHeader(a.resp.Header)
	x.setRoutingHeaders(c.w.Header())
	if a.watch.events {
		c.w.Header()[unbuffered] = []string{"no"}
	}
	c.w.WriteHeader(c.status)
}

// copy sends the body chunk by chunk.
func (x *exchange) copy(a *answer) error {
	c := &x.client
	out := c.clientWriter(a.watch.events || a.resp.ContentLength < 0)
	err := c.sendChunk(a, out)
	for err == nil && a.err == nil {
		a.read(x.cancel)
		x.noteBegin(a)
		err = c.sendChunk(a, out)
	}
	c.keepalive.stop()
	gone := c.r.Context().Err() != nil
	if err != nil || gone && !a.delivered() {
		x.settle(a)
		return errClientGone
	}
	if gone {
		a.err = io.EOF
	}
	x.finish(a, out)
	return nil
}

// sendChunk sends what was read last. Keep-alive comments may come between a stream's events.
func (c *client) sendChunk(a *answer, out *clientWriter) error {
	if len(a.chunk) == 0 {
		return nil
	}
	a.torn = !a.endsEvent(a.chunk)
	a.sent += int64(len(a.chunk))
	if c.keepalive != nil && a.continuesStream() {
		return c.keepalive.write(a.chunk, !a.torn)
	}
	return out.write(a.chunk)
}

// finish ends the response as the backend did. A broken stream gets its API's error event, and
// then its connection is cut.
func (x *exchange) finish(a *answer, out *clientWriter) {
	switch a.watch.end(); {
	case a.broken():
		x.settle(a)
		x.report(backend.StreamFailure)
		x.p.metrics.brokenStreams.Inc()
		if a.watch.events && !a.watch.blind {
			fault := &apiError{status: http.StatusBadGateway, code: "stream_broken", message: "The backend's stream ended before it was complete."}
			out.write(a.lastWords(fault, &x.client)) // best effort: the connection is cut next
		}
		out.rc.Flush()
		x.client.aborted = true
		return
	case a.watch.failed:
		if !a.watch.queueFull {
			x.report(backend.StreamFailure)
		}
		x.p.metrics.engineErrors.Inc()
	case a.good:
		x.learnUsage(a)
	}
	for name, values := range a.resp.Trailer {
		if name != "Content-Length" && !slices.Contains(hopByHop, name) {
			x.client.w.Header()[http.TrailerPrefix+name] = values
		}
	}
}

// learnUsage passes the engine's token counts to the limits, the router, the KV index and metrics.
func (x *exchange) learnUsage(a *answer) {
	e, model := x.client.endpoint, x.routing.parsed.Model
	u, reported := x.settle(a)
	if !reported {
		if e.computes && e.cbr != cbr.Other {
			x.p.metrics.noUsage.WithLabelValues(model).Inc()
		}
		return
	}
	x.result.PromptTokens, x.result.CachedTokens, x.result.OutputTokens = u.prompt, u.cached, u.completion
	if !e.native || u.cached >= 0 { // Ollama may count only what it computed
		x.ticket.Observe(u.prompt, u.cached)
	}
	x.query.Observe(x.ticket, u.prompt, u.cached)
	x.p.metrics.usage(model, u)
}
