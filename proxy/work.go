package proxy

import (
	"context"
	"net/http"

	"kvca/proxy/backend"
	"kvca/router"
	"kvca/state/cbr"
)

// streaming says when an endpoint streams its answer.
type streaming uint8

const (
	streamsIfAsked streaming = iota
	streamsByDefault
	streamsAlways
)

// newRequest tells the router what a parsed request asks of an engine. It leaves out the prompt.
func (r *routing) newRequest(parsed *cbr.Request) router.Request {
	return router.Request{
		Model: parsed.Model, Phase: parsed.Phase, Work: r.client.work(), Media: parsed.Media,
		Unstreamed:    !r.client.endpoint.streamsFor(parsed),
		PartialPrompt: parsed.PartialPrompt, MaxOutputTokens: parsed.MaxOutputTokens, EndsToolLoop: parsed.EndsToolLoop,
	}
}

// work returns what an engine has to do for the request.
func (c *client) work() router.Work {
	switch e := c.endpoint; {
	case e.socket:
		return router.WorkAnswer
	case !e.computes, c.r.Method == http.MethodGet:
		return router.WorkNone
	case e.promptOnly:
		return router.WorkPrompt
	}
	return router.WorkAnswer
}

// streamsFor reports whether the request is to get a stream.
func (e *endpoint) streamsFor(parsed *cbr.Request) bool {
	return parsed.Stream || e.streams == streamsAlways || e.streams == streamsByDefault && !parsed.StreamOff
}

// withWork returns the context of an attempt, by which its backend tells whether it makes progress. A
// request leaves a stalled engine only once: it may be so long that it seems to stall every one.
func (x *admission) withWork(ctx context.Context) context.Context {
	r := &x.routing
	if r.request.Work == router.WorkNone {
		return ctx
	}
	x.work = backend.Work{Target: x.abortTarget()}
	if r.request.Pin == nil && len(r.lost) == 0 {
		x.work.Model = r.request.Model
		x.work.Fallbacks = r.usableFallbacks()
	}
	return backend.WithWork(ctx, &x.work)
}
