package local

import (
	"net/http"
	"sync/atomic"

	"kvca/proxy/internal/control"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/ollama"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/setup"
)

// Service answers the requests that are not routed to one backend. It is safe for concurrent use.
type Service struct {
	// EngineState has the adapters and weights that commands have set.
	EngineState control.StateTracker

	env               *setup.Env
	admin             atomic.Pointer[http.Handler] // nil until SetAdmin
	installed, loaded ollama.List
}

// NewService returns a service whose worker routes answer 503 until SetAdmin.
func NewService(e *setup.Env) *Service {
	s := &Service{env: e}
	s.installed.Path, s.loaded.Path = setup.TagList.Path, setup.LoadedList.Path
	return s
}

// SetAdmin names the handler of the admin API.
func (s *Service) SetAdmin(admin http.Handler) { s.admin.Store(&admin) }

// handler answers one call.
type handler struct {
	service *Service
	call    *intake.Call
	prompt  *prompt.Prompt // nil unless the call is a command
}

var handlers = map[setup.LocalRoute]func(*handler) (*intake.Reply, error){
	setup.LocalRoot:          (*handler).serveRoot,
	setup.LocalModels:        (*handler).listModels,
	setup.LocalOllamaTags:    (*handler).listTags,
	setup.LocalOllamaLoaded:  (*handler).listLoaded,
	setup.LocalFinishSession: (*handler).finishSession,
	setup.LocalWorkers:       (*handler).serveWorkerRoute,
	setup.LocalCommand:       (*handler).serveCommand,
}

// Serve answers a call whose endpoint has a local route. Its errors are for the client.
func (s *Service) Serve(c *intake.Call) (*intake.Reply, error) {
	return handlers[c.Client.Endpoint.Local](&handler{service: s, call: c})
}

// serveRoot answers at the root, in words like Ollama's, which some clients look for.
func (h *handler) serveRoot() (*intake.Reply, error) {
	return h.call.Client.Reply(http.StatusOK, "text/plain; charset=utf-8", []byte("KVCA is running, for clients of OpenAI, Anthropic and Ollama\n")), nil
}
