package proxy

import (
	"net/http"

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
		PartialPrompt: parsed.PartialPrompt, MaxOutputTokens: parsed.MaxOutputTokens,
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
