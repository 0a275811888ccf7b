package setup

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/workers"
	"kvca/state/cbr"
)

// The beginnings of the paths that end in an id or a name.
const (
	ModelsPrefix    = "/v1/models/"
	ResponsesPrefix = "/v1/responses/"
	workersPrefix   = "/workers/"
)

var post = []string{http.MethodPost}

// endpoints are the paths that are always served.
var endpoints = map[string]*Endpoint{}

func init() {
	for _, e := range []*Endpoint{
		{Path: "/v1/chat/completions", CBR: cbr.Chat, Computes: true, NeedsModel: true},
		{Path: "/v1/completions", CBR: cbr.Completions, Computes: true, NeedsModel: true},
		{Path: "/v1/responses", CBR: cbr.Responses, Style: apierror.Responses, Computes: true, NeedsModel: true},
		{Path: "/v1/responses/compact", CBR: cbr.Responses, Style: apierror.Responses, Computes: true, NeedsModel: true},
		{Path: "/v1/responses/input_tokens", CBR: cbr.Responses, Style: apierror.Responses, NeedsModel: true},
		{Path: "/v1/messages", CBR: cbr.Messages, Style: apierror.Anthropic, Computes: true, NeedsModel: true},
		{Path: "/v1/messages/count_tokens", Style: apierror.Anthropic, NeedsModel: true},
		{Path: "/v1/embeddings", Computes: true, PromptOnly: true, NeedsModel: true},
		{Path: "/v1/rerank", Computes: true, PromptOnly: true, NeedsModel: true},
		{Path: "/v1/score", Computes: true, PromptOnly: true, NeedsModel: true},
		{Path: "/tokenize"},
		{Path: "/detokenize"},

		{Path: "/v1/audio/transcriptions", Computes: true, Form: true},
		{Path: "/v1/audio/translations", Computes: true, Form: true},
		{Path: "/v1/audio/speech", Computes: true},
		{Path: "/v1/images/generations", Computes: true},
		{Path: "/v1/images/edits", Computes: true, Form: true},
		{Path: "/v1/images/variations", Computes: true, Form: true},

		{Path: "/v1/chat/completions/batch", Computes: true, takesSalt: true},
		{Path: "/v1/decisions", Computes: true, PromptOnly: true},
		{Path: "/v1/systemone", Computes: true, PromptOnly: true},
		{Path: "/v2/embed", Computes: true, PromptOnly: true},
		{Path: "/v1/classify", Computes: true, PromptOnly: true},
		{Path: "/v1/tokenize"},
		{Path: "/v1/detokenize"},
		{Path: "/v2/rerank", Computes: true, PromptOnly: true},
		{Path: "/rerank", Computes: true, PromptOnly: true},
		{Path: "/score", Computes: true, PromptOnly: true},
		{Path: "/classify", Computes: true, PromptOnly: true},
		{Path: "/pooling", Computes: true, PromptOnly: true},

		{Path: "/inference/v1/generate", CBR: cbr.TokenIDs, Computes: true, takesSalt: true},
		{Path: "/api/chat", CBR: cbr.OllamaChat, Style: apierror.Ollama, Native: true, Computes: true, streams: streamsByDefault},
		{Path: "/api/generate", CBR: cbr.OllamaGenerate, Style: apierror.Ollama, Native: true, Computes: true, streams: streamsByDefault},
		{Path: "/api/embed", Style: apierror.Ollama, Native: true, Computes: true, PromptOnly: true},
		{Path: "/api/embeddings", Style: apierror.Ollama, Native: true, Computes: true, PromptOnly: true},
		{Path: "/api/show", Style: apierror.Ollama, Native: true},
		{Path: "/generate", CBR: cbr.Generate, Style: apierror.TGI, Native: true, Computes: true},
		{Path: "/generate_stream", CBR: cbr.Generate, Style: apierror.TGI, Native: true, Computes: true, streams: streamsAlways},
		{Path: "/completion", CBR: cbr.Complete, Native: true, Computes: true},
		{Path: "/infill", CBR: cbr.Complete, Native: true, Computes: true},
	} {
		e.Methods = post
		endpoints[e.Path] = e
	}
	for _, e := range []*Endpoint{root, modelList, TagList, LoadedList, engineVersion, realtime, finishSession} {
		endpoints[e.Path] = e
	}
	for _, path := range workers.Paths {
		endpoints[path] = &Endpoint{Path: path, Methods: workerMethods, Operator: true, Local: LocalWorkers}
	}
	for path, command := range control.Commands {
		endpoints[path] = &Endpoint{Path: path, Methods: post, Operator: true, Command: &command, Local: LocalCommand}
	}
}

var (
	// root is what Ollama's client and others ask to learn whether a server is there.
	root = &Endpoint{Path: "/", Methods: []string{http.MethodGet, http.MethodHead}, Local: LocalRoot}
	// engineVersion is what clients of Ollama ask first.
	engineVersion = &Endpoint{Path: "/api/version", Methods: []string{http.MethodGet}, Style: apierror.Ollama, Native: true, AnyBackend: true}
	realtime      = &Endpoint{Path: "/v1/realtime", Methods: []string{http.MethodGet}, Socket: true, streams: streamsAlways}
)

// modelList is what the gateway answers by itself.
var modelList = &Endpoint{Path: "/v1/models", Methods: []string{http.MethodGet, http.MethodHead}, Local: LocalModels}

// The gateway answers Ollama's lists for the whole fleet.
var (
	TagList    = &Endpoint{Path: "/api/tags", Methods: []string{http.MethodGet, http.MethodHead}, Style: apierror.Ollama, Local: LocalOllamaTags}
	LoadedList = &Endpoint{Path: "/api/ps", Methods: []string{http.MethodGet}, Style: apierror.Ollama, Local: LocalOllamaLoaded}
)

// finishSession is the route by which clients of vllm-router say that a session has ended.
var finishSession = &Endpoint{Path: "/finish_session", Methods: post, yieldsToPath: true, Local: LocalFinishSession}

var (
	workerMethods = []string{http.MethodGet, http.MethodPost, http.MethodDelete}
	oneWorker     = &Endpoint{Path: workersPrefix + "{id}", Methods: workerMethods, Operator: true, Local: LocalWorkers}
)

// storedResponse serves /v1/responses/{id} and what lies below it: only the
// backend that made the response knows it.
var storedResponse = &Endpoint{
	Path: "/v1/responses/{id}", Style: apierror.Responses, HasResponseID: true,
	Methods: []string{http.MethodGet, http.MethodPost, http.MethodDelete},
}

// passThrough makes the endpoint of a path that the operator configured.
func passThrough(path string) *Endpoint {
	e := &Endpoint{Path: path, Computes: true, Custom: true, Methods: []string{http.MethodGet, http.MethodPost}}
	if command, ok := control.Commands[path]; ok {
		e.Computes = false
		e.Command, e.Local = &command, LocalCommand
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
	case e != nil && e.Local != NotLocal && !e.yields():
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

// EndpointOf finds the endpoint of a path, nil for none.
func (c *ActiveConfig) EndpointOf(path string) *Endpoint {
	if e := c.Endpoints[path]; e != nil {
		return e
	}
	if rest, ok := strings.CutPrefix(path, ResponsesPrefix); ok && plainPath(rest) {
		return storedResponse
	}
	if strings.HasPrefix(path, workersPrefix) {
		return oneWorker
	}
	if strings.HasPrefix(path, ModelsPrefix) && len(path) > len(ModelsPrefix) {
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
