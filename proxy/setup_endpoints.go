package proxy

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
	modelsPrefix    = "/v1/models/"
	responsesPrefix = "/v1/responses/"
	workersPrefix   = "/workers/"
)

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
	for _, path := range workers.Paths {
		endpoints[path] = &endpoint{path: path, methods: workerMethods, operator: true, local: localWorkers}
	}
	for path, command := range control.Commands {
		endpoints[path] = &endpoint{path: path, methods: post, operator: true, command: &command, local: localCommand}
	}
}

var (
	// root is what Ollama's client and others ask to learn whether a server is there.
	root = &endpoint{path: "/", methods: []string{http.MethodGet, http.MethodHead}, local: localRoot}
	// engineVersion is what clients of Ollama ask first.
	engineVersion = &endpoint{path: "/api/version", methods: []string{http.MethodGet}, style: apierror.Ollama, native: true, anyBackend: true}
	realtime      = &endpoint{path: "/v1/realtime", methods: []string{http.MethodGet}, socket: true, streams: streamsAlways}
)

// modelList is what the gateway answers by itself.
var modelList = &endpoint{path: "/v1/models", methods: []string{http.MethodGet, http.MethodHead}, local: localModels}

// The gateway answers Ollama's lists for the whole fleet.
var (
	tagList    = &endpoint{path: "/api/tags", methods: []string{http.MethodGet, http.MethodHead}, style: apierror.Ollama, local: localOllamaTags}
	loadedList = &endpoint{path: "/api/ps", methods: []string{http.MethodGet}, style: apierror.Ollama, local: localOllamaLoaded}
)

// finishSession is the route by which clients of vllm-router say that a session has ended.
var finishSession = &endpoint{path: "/finish_session", methods: post, yieldsToPath: true, local: localFinishSession}

var (
	workerMethods = []string{http.MethodGet, http.MethodPost, http.MethodDelete}
	oneWorker     = &endpoint{path: workersPrefix + "{id}", methods: workerMethods, operator: true, local: localWorkers}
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
		e.command, e.local = &command, localCommand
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
	case e != nil && e.local != notLocal && !e.yields():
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
