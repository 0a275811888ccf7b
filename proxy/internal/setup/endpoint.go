package setup

import (
	"kvca/proxy/internal/answer"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/state/cbr"
)

// Endpoint is one path of the client API. Its path is a label of metrics, so a
// path with an id in it has a pattern's name.
type Endpoint struct {
	Path    string
	Methods []string
	CBR     cbr.Endpoint
	Style   apierror.Style
	// Computes says whether the prompt is prefill work; tokenizing is none.
	Computes bool
	// PromptOnly says that the engine computes the prompt and generates nothing.
	PromptOnly bool
	streams    streaming
	// NeedsModel says whether a body without a model is refused; else the only
	// model there is answers.
	NeedsModel bool
	// HasResponseID says whether the path ends in the id of a response.
	HasResponseID bool
	// takesSalt says whether engines take a cache_salt there although it is none of the vendors' APIs.
	takesSalt bool
	// Native says whether the path is an engine's own, and usage stands under the
	// engine's own names.
	Native bool
	// Socket says whether the path is for WebSockets.
	Socket bool
	// AnyBackend says whether any backend can answer, of whatever model.
	AnyBackend bool
	// Form says whether bodies may be forms.
	Form bool
	// Custom says whether the operator named the path: nothing is known of its bodies.
	Custom bool
	// Operator says whether only the admin API and the trusted listener serve the path.
	Operator bool
	// Command is nil unless the path changes the state of engines.
	Command *control.Command
	// yieldsToPath says that Config.Paths replaces the route: an operator who names its path means the
	// engine's. Set it for each new route that the gateway answers itself.
	yieldsToPath bool
	Local        LocalRoute
}

// LocalRoute names a route that the gateway answers itself.
type LocalRoute uint8

// The local routes. A request for an endpoint with NotLocal goes to one backend.
const (
	NotLocal LocalRoute = iota
	LocalRoot
	LocalModels
	LocalOllamaTags
	LocalOllamaLoaded
	LocalFinishSession
	LocalWorkers
	LocalCommand
)

// streaming says when an endpoint streams its answer.
type streaming uint8

const (
	streamsIfAsked streaming = iota
	streamsByDefault
	streamsAlways
)

// StreamsFor reports whether the request is to get a stream.
func (e *Endpoint) StreamsFor(parsed *cbr.Request) bool {
	return parsed.Stream || e.streams == streamsAlways || e.streams == streamsByDefault && !parsed.StreamOff
}

// yields reports whether an entry of Config.Paths replaces the endpoint.
func (e *Endpoint) yields() bool { return e.Operator || e.yieldsToPath }

// KnownEvents reports whether the path's streams are events of an API that the gateway knows:
// which of them carry output, and which is the last.
func (e *Endpoint) KnownEvents() bool { return e.CBR != cbr.Other && !e.Native }

// API is what the reader of answers needs to know of the path.
func (e *Endpoint) API() answer.API {
	return answer.API{
		Style: e.Style, Native: e.Native, KnownEvents: e.KnownEvents(), Resumes: e.HasResponseID,
		HasText: e.CBR != cbr.Other && e.Computes, PromptOnly: e.PromptOnly,
	}
}

// AcceptsCacheSalt reports whether vLLM and SGLang take a cache_salt at the endpoint. Elsewhere an
// engine refuses or ignores it.
func (e *Endpoint) AcceptsCacheSalt() bool {
	return e.takesSalt || e.CBR == cbr.Chat || e.CBR == cbr.Completions || e.CBR == cbr.Responses || e.CBR == cbr.Messages
}
