package setup

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"kvca/proxy/admin/workers"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/answer"
	"kvca/proxy/request/apierror"
	"kvca/state/cbr"
)

// The prefixes of the paths that end in an id or a name.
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
		{Path: "/tokenize", Tokenizes: true},
		{Path: "/detokenize", Tokenizes: true},

		{Path: "/v1/audio/transcriptions", Computes: true, Form: true, transcribes: true},
		{Path: "/v1/audio/translations", Computes: true, Form: true, transcribes: true},
		{Path: "/v1/audio/speech", Computes: true},
		{Path: "/v1/images/generations", Computes: true},
		{Path: "/v1/images/edits", Computes: true, Form: true},
		{Path: "/v1/images/variations", Computes: true, Form: true},

		{Path: "/v1/chat/completions/batch", Computes: true, takesSalt: true},
		{Path: "/v1/decisions", Computes: true, PromptOnly: true},
		{Path: "/v1/systemone", Computes: true, PromptOnly: true},
		{Path: "/v2/embed", Computes: true, PromptOnly: true},
		{Path: "/v1/classify", Computes: true, PromptOnly: true},
		{Path: "/v1/tokenize", Tokenizes: true},
		{Path: "/v1/detokenize", Tokenizes: true},
		{Path: "/v2/rerank", Computes: true, PromptOnly: true},
		{Path: "/rerank", Computes: true, PromptOnly: true},
		{Path: "/score", Computes: true, PromptOnly: true},
		{Path: "/classify", Computes: true, PromptOnly: true},
		{Path: "/pooling", Computes: true, PromptOnly: true},

		{Path: "/inference/v1/generate", CBR: cbr.TokenIDs, Computes: true},
		{Path: "/api/chat", CBR: cbr.OllamaChat, Style: apierror.Ollama, Native: true, Computes: true, streams: streamsByDefault},
		{Path: "/api/generate", CBR: cbr.OllamaGenerate, Style: apierror.Ollama, Native: true, Computes: true, streams: streamsByDefault},
		{Path: "/api/embed", Style: apierror.Ollama, Native: true, Computes: true, PromptOnly: true},
		{Path: "/api/embeddings", Style: apierror.Ollama, Native: true, Computes: true, PromptOnly: true},
		{Path: "/api/show", Style: apierror.Ollama, Native: true},
		{Path: "/generate", CBR: cbr.Generate, Style: apierror.TGI, Native: true, Computes: true, takesSalt: true},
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

// modelList is served by the gateway itself.
var modelList = &Endpoint{Path: "/v1/models", Methods: []string{http.MethodGet, http.MethodHead}, Local: LocalModels}

// The gateway serves Ollama's lists for the whole fleet.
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

// storedResponse serves /v1/responses/{id} and what lies below it. Only the backend that made the
// response knows it.
var storedResponse = &Endpoint{
	Path: "/v1/responses/{id}", Style: apierror.Responses, HasResponseID: true,
	Methods: []string{http.MethodGet, http.MethodPost, http.MethodDelete},
}

// saltedCustomPaths are the paths that an operator must open, and at which vLLM accepts a
// cache_salt.
var saltedCustomPaths = []string{"/invocations", "/generative_scoring"}

// passThrough makes the endpoint of a path that the operator configured.
func passThrough(path string) *Endpoint {
	e := &Endpoint{Path: path, Computes: true, Custom: true, Methods: []string{http.MethodGet, http.MethodPost}}
	e.takesSalt = slices.Contains(saltedCustomPaths, path)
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

// CheckPathEffect reports why no request would reach an engine by one of Config.Paths. Such an
// entry does no harm, so the error is for a warning.
func CheckPathEffect(path string) error {
	switch e := endpoints[path]; {
	case e != nil && e.Local != NotLocal && !e.yields():
		return fmt.Errorf("%q is served by the gateway itself and never reaches an engine: remove it", path)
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

// Endpoint is one path of the client API. Its path is a label of metrics, so a path with an id in
// it is named by its pattern.
type Endpoint struct {
	Path    string
	Methods []string
	CBR     cbr.Endpoint
	Style   apierror.Style
	// Computes says whether the prompt is prefill work. Tokenizing is not.
	Computes bool
	// PromptOnly says that the engine computes the prompt and generates nothing.
	PromptOnly bool
	// Tokenizes says that the path turns text into token ids, or back.
	Tokenizes bool
	// transcribes says that the path turns a recording into text.
	transcribes bool
	streams     streaming
	// NeedsModel says whether a body without a model is rejected. Otherwise the fleet's only model
	// serves it.
	NeedsModel bool
	// HasResponseID says whether the path ends in the id of a response.
	HasResponseID bool
	// takesSalt says whether engines accept a cache_salt at the path although it is native, or has
	// no known prompt.
	takesSalt bool
	// Native says whether the path is an engine's own, and usage is reported under the engine's own
	// names.
	Native bool
	// Socket says whether the path is for WebSockets.
	Socket bool
	// AnyBackend says whether any backend can serve the path, whatever its model.
	AnyBackend bool
	// Form says whether bodies may be forms.
	Form bool
	// Custom says whether the operator configured the path, so that nothing is known about its
	// bodies.
	Custom bool
	// Operator says whether only the admin API and the trusted listener serve the path.
	Operator bool
	// Command is nil unless the path changes the state of engines.
	Command *control.Command
	// yieldsToPath says that Config.Paths replaces the route, since an operator who lists the path
	// means the engine's route. Set it for each new route that the gateway serves itself.
	yieldsToPath bool
	Local        LocalRoute
}

// LocalRoute identifies a route that the gateway serves itself.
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

// streaming says when an endpoint streams its response.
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

// API is what the reader of responses needs to know of the path.
func (e *Endpoint) API() answer.API {
	return answer.API{
		Style: e.Style, Native: e.Native, KnownEvents: e.KnownEvents(), Resumes: e.HasResponseID,
		HasText: e.CBR != cbr.Other && e.Computes, OneValue: e.PromptOnly || e.Tokenizes || e.NeedsModel && !e.Computes,
		Transcribes: e.transcribes, Uncompressed: e.HasUsage(),
	}
}

// HasUsage reports whether the gateway reads token counts from the path's responses.
func (e *Endpoint) HasUsage() bool { return e.Computes && !e.Custom || e.HasResponseID }

// AcceptsCacheSalt reports whether vLLM or SGLang accepts a cache_salt at the endpoint.
func (e *Endpoint) AcceptsCacheSalt() bool {
	return e.takesSalt || !e.Native && (e.PromptOnly || e.CBR != cbr.Other)
}

// The paths of health checks, which the gateway serves to every caller.
var (
	livenessPaths  = []string{"/healthz", "/liveness"}
	readinessPaths = []string{"/readyz", "/health", "/readiness", "/health_generate"}
	// reservedPaths are never sent to an engine: supervisors of the gateway itself rely on them.
	reservedPaths = []string{"/healthz", "/readyz"}
)

// IsLivenessPath reports whether a path asks if the gateway's process serves.
func IsLivenessPath(path string) bool { return slices.Contains(livenessPaths, path) }

// IsHealthPath reports whether a path is a check of liveness or readiness.
func IsHealthPath(path string) bool {
	return IsLivenessPath(path) || slices.Contains(readinessPaths, path)
}

// MaxGuessed is the longest path, in bytes, that suggestPath looks at.
const MaxGuessed = 256

// VideoJobsPath creates jobs that are then asked for by their ids, which no endpoint routes.
const VideoJobsPath = "/v1/videos"

// PathHint is the advice in the error for an unknown path.
func (c *ActiveConfig) PathHint(path string) string {
	if rest, isJob := strings.CutPrefix(path, VideoJobsPath+"/"); isJob && rest != "" {
		return "Video jobs can't be polled, downloaded or deleted through this gateway, which does not know their engines. Use a route that responds with the video, such as " + VideoJobsPath + "/sync (--path)."
	}
	if dialect.ManagesOllamaModels(path) {
		return "Each Ollama server has its own models. Run this command at each server, with OLLAMA_HOST set to its address."
	}
	if meant := c.suggestPath(path); meant != "" {
		return "Did you mean " + meant + "?"
	}
	return "Paths of engines beyond the usual ones must be configured (--path)."
}

// suggestPath is the path that a client most likely wanted, "" if there is none. Most clients that
// are wrong have a base address with /v1 twice or not at all, with a prefix that belongs to another
// gateway, or with an extra slash.
func (c *ActiveConfig) suggestPath(path string) string {
	if len(path) > MaxGuessed {
		return ""
	}
	names := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
	for i := range names {
		tail := "/" + strings.Join(names[i:], "/")
		for _, guess := range []string{tail, "/v1" + tail} {
			if plainPath(guess[1:]) && c.EndpointOf(guess) != nil {
				return guess
			}
		}
	}
	return ""
}

// StripPrefix removes the first of Config.PathPrefixes that leaves the path of an endpoint. What
// is left may lack its /v1, as Azure's paths do.
func (c *ActiveConfig) StripPrefix(u *url.URL) {
	if len(c.PathPrefixes) == 0 || c.EndpointOf(u.Path) != nil {
		return
	}
	for _, prefix := range c.PathPrefixes {
		prefix, anyName := strings.CutSuffix(prefix, "/*")
		rest, found := strings.CutPrefix(u.Path, prefix+"/")
		if found && anyName {
			_, rest, found = strings.Cut(rest, "/")
		}
		if !found {
			continue
		}
		for _, path := range []string{"/" + rest, "/v1/" + rest} {
			if c.EndpointOf(path) != nil {
				u.Path, u.RawPath = path, ""
				return
			}
		}
	}
}

// CheckPathPrefix reports why a text can't be one of Config.PathPrefixes.
func CheckPathPrefix(prefix string) error {
	if names, ok := strings.CutPrefix(strings.TrimSuffix(prefix, "/*"), "/"); !ok || !plainPath(names) {
		return fmt.Errorf("%q is not a path prefix: want one like /llm or /openai/deployments/*, without a slash at its end", prefix)
	}
	return nil
}

// CutRoutePrefix finds the endpoint of a request that a data plane carries. Many routes match a
// prefix such as /NAMESPACE/NAME, and remove it only after the picker has responded. So a path that
// is unknown, even after Config.PathPrefixes, is shortened to its longest known suffix. It returns
// the full path if it has done that, and else "".
func (c *ActiveConfig) CutRoutePrefix(u *url.URL) (whole string) {
	c.StripPrefix(u)
	known := func(path string) bool { return c.EndpointOf(path) != nil || IsHealthPath(path) }
	if known(u.Path) || len(u.Path) > MaxGuessed || u.RawPath != "" || !strings.HasPrefix(u.Path, "/") {
		return ""
	}
	for at := 1; at < len(u.Path)-1; at++ {
		if u.Path[at] == '/' && known(u.Path[at:]) && plainPath(u.Path[1:at]) {
			whole, u.Path = u.Path, u.Path[at:]
			return whole
		}
	}
	return ""
}
