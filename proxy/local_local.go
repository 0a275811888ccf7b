package proxy

import (
	"net/http"
	"sync/atomic"

	"kvca/proxy/internal/control"
	"kvca/proxy/internal/ollama"
)

// localService answers the requests that are not routed to one backend. It is safe for concurrent use.
type localService struct {
	// engineState has the adapters and weights that commands have set.
	engineState control.StateTracker

	env               *env
	admin             atomic.Pointer[http.Handler] // nil until setAdmin
	installed, loaded ollama.List
}

// newLocalService returns a service whose worker routes answer 503 until setAdmin.
func newLocalService(e *env) *localService {
	s := &localService{env: e}
	s.installed.Path, s.loaded.Path = tagList.path, loadedList.path
	return s
}

// setAdmin names the handler of the admin API.
func (s *localService) setAdmin(admin http.Handler) { s.admin.Store(&admin) }

// localHandler answers one call.
type localHandler struct {
	service *localService
	call    *call
	prompt  *modelPrompt // nil unless the call is a command
}

var localHandlers = map[localRoute]func(*localHandler) (*localReply, error){
	localRoot:          (*localHandler).serveRoot,
	localModels:        (*localHandler).listModels,
	localOllamaTags:    (*localHandler).listTags,
	localOllamaLoaded:  (*localHandler).listLoaded,
	localFinishSession: (*localHandler).finishSession,
	localWorkers:       (*localHandler).serveWorkerRoute,
	localCommand:       (*localHandler).serveCommand,
}

// serve answers a call whose endpoint has a local route. Its errors are for the client.
func (s *localService) serve(c *call) (*localReply, error) {
	return localHandlers[c.client.endpoint.local](&localHandler{service: s, call: c})
}

// serveRoot answers at the root, in words like Ollama's, which some clients look for.
func (h *localHandler) serveRoot() (*localReply, error) {
	return h.call.client.reply(http.StatusOK, "text/plain; charset=utf-8", []byte("KVCA is running, for clients of OpenAI, Anthropic and Ollama\n")), nil
}
