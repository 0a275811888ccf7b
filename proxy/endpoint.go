package proxy

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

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
	// local serves a request that is not routed to one backend; nil for those that are.
	local func(*admission) (*localReply, error)
}

var post = []string{http.MethodPost}

// endpoints are the paths that are always served.
var endpoints = map[string]*endpoint{}

func init() {
	for _, e := range []*endpoint{
		{path: "/v1/chat/completions", cbr: cbr.Chat, computes: true, needsModel: true},
		{path: "/v1/completions", cbr: cbr.Completions, computes: true, needsModel: true},
		{path: "/v1/responses", cbr: cbr.Responses, style: apierror.Responses, computes: true, needsModel: true},
		{path: "/v1/responses/compact", cbr: cbr.Responses, style: apierror.Responses, computes: true, needsModel: true},
		{path: "/v1/responses/input_tokens", cbr: cbr.Responses, style: apierror.Responses, needsModel: true},
		{path: "/v1/messages", cbr: cbr.Messages, style: apierror.Anthropic, computes: true, needsModel: true},
		{path: "/v1/messages/count_tokens", style: apierror.Anthropic, needsModel: true},
		{path: "/v1/embeddings", computes: true, promptOnly: true, needsModel: true},
		{path: "/v1/rerank", computes: true, promptOnly: true, needsModel: true},
		{path: "/v1/score", computes: true, promptOnly: true, needsModel: true},
		{path: "/tokenize"},
		{path: "/detokenize"},

		{path: "/v1/audio/transcriptions", computes: true, form: true},
		{path: "/v1/audio/translations", computes: true, form: true},
		{path: "/v1/audio/speech", computes: true},
		{path: "/v1/images/generations", computes: true},
		{path: "/v1/images/edits", computes: true, form: true},
		{path: "/v1/images/variations", computes: true, form: true},

		{path: "/v1/chat/completions/batch", computes: true, takesSalt: true},
		{path: "/v1/decisions", computes: true, promptOnly: true},
		{path: "/v1/systemone", computes: true, promptOnly: true},
		{path: "/v2/embed", computes: true, promptOnly: true},
		{path: "/v1/classify", computes: true, promptOnly: true},
		{path: "/v1/tokenize"},
		{path: "/v1/detokenize"},
		{path: "/v2/rerank", computes: true, promptOnly: true},
		{path: "/rerank", computes: true, promptOnly: true},
		{path: "/score", computes: true, promptOnly: true},
		{path: "/classify", computes: true, promptOnly: true},
		{path: "/pooling", computes: true, promptOnly: true},

		{path: "/inference/v1/generate", cbr: cbr.TokenIDs, computes: true, takesSalt: true},
		{path: "/api/chat", cbr: cbr.OllamaChat, style: apierror.Ollama, native: true, computes: true, streams: streamsByDefault},
		{path: "/api/generate", cbr: cbr.OllamaGenerate, style: apierror.Ollama, native: true, computes: true, streams: streamsByDefault},
		{path: "/api/embed", style: apierror.Ollama, native: true, computes: true, promptOnly: true},
		{path: "/api/embeddings", style: apierror.Ollama, native: true, computes: true, promptOnly: true},
		{path: "/api/show", style: apierror.Ollama, native: true},
		{path: "/generate", cbr: cbr.Generate, style: apierror.TGI, native: true, computes: true},
		{path: "/generate_stream", cbr: cbr.Generate, style: apierror.TGI, native: true, computes: true, streams: streamsAlways},
		{path: "/completion", cbr: cbr.Complete, native: true, computes: true},
		{path: "/infill", cbr: cbr.Complete, native: true, computes: true},
	} {
		e.methods = post
		endpoints[e.path] = e
	}
	for _, e := range []*endpoint{root, modelList, tagList, loadedList, engineVersion, realtime, finishSession} {
		endpoints[e.path] = e
	}
}

var (
	// root is what Ollama's client and others ask to learn whether a server is there.
	root = &endpoint{path: "/", methods: []string{http.MethodGet, http.MethodHead}, local: (*admission).serveRoot}
	// engineVersion is what clients of Ollama ask first.
	engineVersion = &endpoint{path: "/api/version", methods: []string{http.MethodGet}, style: apierror.Ollama, native: true, anyBackend: true}
	realtime      = &endpoint{path: "/v1/realtime", methods: []string{http.MethodGet}, socket: true, streams: streamsAlways}
)

// storedResponse serves /v1/responses/{id} and what lies below it: only the
// backend that made the response knows it.
var storedResponse = &endpoint{
	path: "/v1/responses/{id}", style: apierror.Responses, hasResponseID: true,
	methods: []string{http.MethodGet, http.MethodPost, http.MethodDelete},
}

// passThrough makes the endpoint of a path that the operator configured.
func passThrough(path string) *endpoint {
	e := &endpoint{path: path, computes: true, custom: true, methods: []string{http.MethodGet, http.MethodPost}}
	if command, ok := control.Commands[path]; ok {
		e.computes = false
		e.command, e.local = &command, (*admission).serveCommand
	}
	return e
}

// CheckPath reports why a text can't be one of Config.Paths.
func CheckPath(path string) error {
	if !strings.HasPrefix(path, "/") || strings.ContainsAny(path, " ?#\t\r\n") {
		return fmt.Errorf("%q is not a path: want one such as /v1/audio/transcriptions", path)
	}
	return nil
}

// CheckPathEffect reports why no request would reach an engine by one of Config.Paths. Such an entry does
// no harm, so the error is for a warning.
func CheckPathEffect(path string) error {
	switch e := endpoints[path]; {
	case e != nil && e.local != nil && !e.yields():
		return fmt.Errorf("%q is answered by the gateway itself and never reaches an engine: remove it", path)
	case strings.ContainsAny(path, "*{}<>") || strings.Contains(path, "/:"):
		return fmt.Errorf("%q is a pattern, but paths are compared exactly: list each path; those with an id in them, such as a video job's, are not supported", path)
	case strings.Contains(path, "%"):
		return fmt.Errorf("%q is encoded, but paths are compared after decoding: write the characters themselves", path)
	case slices.Contains(reservedPaths, path):
		return fmt.Errorf("%q is the gateway's own health check and never reaches an engine: want the engine's, such as /health", path)
	}
	return nil
}

// yields reports whether an entry of Config.Paths replaces the endpoint.
func (e *endpoint) yields() bool { return e.operator || e.yieldsToPath }

const responsesPrefix = "/v1/responses/"

// endpointOf finds the endpoint of a path, nil for none.
func (c *activeConfig) endpointOf(path string) *endpoint {
	if e := c.endpoints[path]; e != nil {
		return e
	}
	if rest, ok := strings.CutPrefix(path, responsesPrefix); ok && plainPath(rest) {
		return storedResponse
	}
	if strings.HasPrefix(path, workersPrefix) {
		return oneWorker
	}
	if strings.HasPrefix(path, modelsPrefix) && len(path) > len(modelsPrefix) {
		return modelList
	}
	return nil
}

// plainPath reports whether no segment of a path can be decoded or resolved to something else.
// Otherwise a proxy in front of the engine could let a client reach any of its paths.
func plainPath(path string) bool {
	for segment := range strings.SplitSeq(path, "/") {
		if strings.Trim(segment, ".") == "" || strings.IndexFunc(segment, notPlain) >= 0 {
			return false
		}
	}
	return true
}

// notPlain reports whether a URL may have to encode the character.
func notPlain(r rune) bool {
	return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("-._~", r)
}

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
