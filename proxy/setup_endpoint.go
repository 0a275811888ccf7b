package proxy

import (
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/state/cbr"
)

// endpoint is one path of the client API. Its path is a label of metrics, so a
// path with an id in it has a pattern's name.
type endpoint struct {
	path    string
	methods []string
	cbr     cbr.Endpoint
	style   apierror.Style
	// computes says whether the prompt is prefill work; tokenizing is none.
	computes bool
	// promptOnly says that the engine computes the prompt and generates nothing.
	promptOnly bool
	streams    streaming
	// needsModel says whether a body without a model is refused; else the only
	// model there is answers.
	needsModel bool
	// hasResponseID says whether the path ends in the id of a response.
	hasResponseID bool
	// takesSalt says whether engines take a cache_salt there although it is none of the vendors' APIs.
	takesSalt bool
	// native says whether the path is an engine's own, and usage stands under the
	// engine's own names.
	native bool
	// socket says whether the path is for WebSockets.
	socket bool
	// anyBackend says whether any backend can answer, of whatever model.
	anyBackend bool
	// form says whether bodies may be forms.
	form bool
	// custom says whether the operator named the path: nothing is known of its bodies.
	custom bool
	// operator says whether only the admin API and the trusted listener serve the path.
	operator bool
	// command is nil unless the path changes the state of engines.
	command *control.Command
	// yieldsToPath says that Config.Paths replaces the route: an operator who names its path means the
	// engine's. Set it for each new route that the gateway answers itself.
	yieldsToPath bool
	local        localRoute
}

// localRoute names a route that the gateway answers itself.
type localRoute uint8

// The local routes. A request for an endpoint with notLocal goes to one backend.
const (
	notLocal localRoute = iota
	localRoot
	localModels
	localOllamaTags
	localOllamaLoaded
	localFinishSession
	localWorkers
	localCommand
)

// streaming says when an endpoint streams its answer.
type streaming uint8

const (
	streamsIfAsked streaming = iota
	streamsByDefault
	streamsAlways
)

// streamsFor reports whether the request is to get a stream.
func (e *endpoint) streamsFor(parsed *cbr.Request) bool {
	return parsed.Stream || e.streams == streamsAlways || e.streams == streamsByDefault && !parsed.StreamOff
}

// yields reports whether an entry of Config.Paths replaces the endpoint.
func (e *endpoint) yields() bool { return e.operator || e.yieldsToPath }

// knownEvents reports whether the path's streams are events of an API that the gateway knows:
// which of them carry output, and which is the last.
func (e *endpoint) knownEvents() bool { return e.cbr != cbr.Other && !e.native }

// api is what the reader of answers needs to know of the path.
func (e *endpoint) api() answer.API {
	return answer.API{
		Style: e.style, Native: e.native, KnownEvents: e.knownEvents(), Resumes: e.hasResponseID,
		HasText: e.cbr != cbr.Other && e.computes, PromptOnly: e.promptOnly,
	}
}

// acceptsCacheSalt reports whether vLLM and SGLang take a cache_salt at the endpoint. Elsewhere an
// engine refuses or ignores it.
func (e *endpoint) acceptsCacheSalt() bool {
	return e.takesSalt || e.cbr == cbr.Chat || e.cbr == cbr.Completions || e.cbr == cbr.Responses || e.cbr == cbr.Messages
}
