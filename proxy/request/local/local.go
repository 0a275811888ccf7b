package local

import (
	"bytes"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"kvca/proxy/backend/control"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/ollama"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/prompt"
	"kvca/proxy/request/setup"
	"kvca/router/fleet"
)

// Service serves the requests that are not routed to one backend. It is safe for concurrent use.
type Service struct {
	env               *setup.Env
	admin             atomic.Pointer[http.Handler] // nil until SetAdmin
	installed, loaded ollama.List
}

// NewService returns a service whose worker routes return 503 until SetAdmin.
func NewService(e *setup.Env) *Service {
	s := &Service{env: e}
	s.installed.Path, s.loaded.Path = setup.TagList.Path, setup.LoadedList.Path
	return s
}

// SetAdmin sets the handler of the admin API.
func (s *Service) SetAdmin(admin http.Handler) { s.admin.Store(&admin) }

// handler serves one call.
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

// Serve serves a call whose endpoint has a local route. Its errors are for the client.
func (s *Service) Serve(c *intake.Call) (*intake.Reply, error) {
	return handlers[c.Client.Endpoint.Local](&handler{service: s, call: c})
}

// serveRoot serves the root, with a text like Ollama's, which some clients look for.
func (h *handler) serveRoot() (*intake.Reply, error) {
	return h.call.Client.Reply(http.StatusOK, "text/plain; charset=utf-8", []byte("KVCA is running, for clients of OpenAI, Anthropic and Ollama\n")), nil
}

// finishSession frees the cache reservations of the caller's session of that name, on every model.
// An unknown session is not an error, since its reservation may have expired.
func (h *handler) finishSession() (*intake.Reply, error) {
	name := h.call.Client.Request.URL.Query().Get("session_id")
	if name == "" {
		return nil, &apierror.Error{
			Status: http.StatusBadRequest, Code: "missing_session_id",
			Message: "The request does not specify a session. Send POST /finish_session?session_id=NAME, with the session's X-Session-Id as NAME.",
		}
	}
	freed := false
	for _, model := range h.call.Env.Pool.Models() {
		freed = h.call.Env.Router.FinishSession(prompt.SessionKey(h.call, model, name)) || freed
	}
	return h.call.Client.ReplyJSON(struct {
		SessionID string `json:"session_id"`
		Freed     bool   `json:"freed"`
	}{name, freed})
}

// listModels serves /v1/models and /v1/models/{model}. It merges the backends' lists, adds the
// aliases under their own names, and keeps what the client may use.
func (h *handler) listModels() (*intake.Reply, error) {
	c, m := &h.call.Client, prompt.NewModelResolver(h.call)
	cards := m.VisibleCards()
	name, one := strings.CutPrefix(c.Request.URL.Path, setup.ModelsPrefix)
	if !one {
		return c.ReplyJSON(struct {
			Object string              `json:"object"`
			Data   []dialect.ModelCard `json:"data"`
		}{"list", cards})
	}
	listed := name
	if h.call.Config.Aliases[name] == "" {
		listed = m.ListedName(name)
	}
	for _, card := range cards {
		if card.ID == listed {
			return c.ReplyJSON(card)
		}
	}
	return nil, apierror.UnknownModel(name, m.VisibleNames())
}

// listTags lists the models that the client may use.
func (h *handler) listTags() (*intake.Reply, error) {
	m, installed := prompt.NewModelResolver(h.call), h.service.installed.Read(h.call.Env.Pool)
	models := []ollama.Model{}
	for _, card := range m.VisibleCards() {
		models = append(models, installed[m.ListedName(card.ID)].For(card))
	}
	slices.SortFunc(models, func(a, b ollama.Model) int { return strings.Compare(a.Name, b.Name) })
	return h.call.Client.ReplyJSON(map[string]any{"models": models})
}

// listLoaded lists the models that an Ollama server has in memory.
func (h *handler) listLoaded() (*intake.Reply, error) {
	loaded, models := h.service.loaded.Read(h.call.Env.Pool), []ollama.Model{}
	for _, card := range prompt.NewModelResolver(h.call).VisibleCards() {
		if model, ok := loaded[card.ID]; ok {
			models = append(models, model.For(card))
		}
	}
	return h.call.Client.ReplyJSON(map[string]any{"models": models})
}

// UnloadModel unloads the prompt's model from every server that is up. The error is a 503.
func (s *Service) UnloadModel(p *prompt.Prompt) (*intake.Reply, error) {
	if asked := p.FallbackFor(); asked != "" {
		down, _ := s.env.Pool.Model(asked)
		return nil, prompt.NoBackend(down)
	}
	up := slices.DeleteFunc(slices.Clone(p.Backends), func(b *fleet.Backend) bool { return b.Standing() == fleet.Unhealthy })
	h := handler{service: s, call: p.Call, prompt: p}
	return h.broadcast(control.Command{ChangesModels: true}, up)
}

// serveWorkerRoute passes the request to the admin API, which changes the fleet on all nodes.
func (h *handler) serveWorkerRoute() (*intake.Reply, error) {
	if err := h.call.ReadBody(); err != nil {
		return nil, err
	}
	c := &h.call.Client
	r := c.Request.WithContext(c.Request.Context())
	r.Body = io.NopCloser(bytes.NewReader(h.call.Body.Data))
	reply, err := h.service.AskAdmin(r, c.Header)
	if err != nil {
		return nil, err
	}
	return c.Reply(reply.Status, "", reply.Body), nil
}

// AskAdmin returns the admin API's response to a request, with its headers added to header. The
// error is a 503 while the node starts.
func (s *Service) AskAdmin(r *http.Request, header http.Header) (*intake.Reply, error) {
	admin := s.admin.Load()
	if admin == nil {
		return nil, apierror.Unavailable("starting", "The gateway's admin API is not open yet. Try again shortly.")
	}
	recorder := intake.ReplyRecorder{Reply: intake.Reply{Status: http.StatusOK, Header: header}}
	(*admin).ServeHTTP(&recorder, r)
	return &recorder.Reply, nil
}
