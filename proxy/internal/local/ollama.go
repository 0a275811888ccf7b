package local

import (
	"slices"
	"strings"

	"kvca/proxy/internal/control"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/ollama"
	"kvca/proxy/internal/prompt"
	"kvca/router"
	"kvca/state/cbr"
)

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

// listLoaded lists those of them that an Ollama server has in memory.
func (h *handler) listLoaded() (*intake.Reply, error) {
	loaded, models := h.service.loaded.Read(h.call.Env.Pool), []ollama.Model{}
	for _, card := range prompt.NewModelResolver(h.call).VisibleCards() {
		if model, ok := loaded[card.ID]; ok {
			models = append(models, model.For(card))
		}
	}
	return h.call.Client.ReplyJSON(map[string]any{"models": models})
}

// UnloadsModel reports whether the call is that of `ollama stop`.
func UnloadsModel(c *intake.Call) bool {
	api := c.Client.Endpoint.CBR
	return (api == cbr.OllamaGenerate || api == cbr.OllamaChat) && ollama.IsUnload(c.Body.Data)
}

// UnloadModel unloads the prompt's model from every server that is up. Ollama lets any client do that. The error is a 503.
func (s *Service) UnloadModel(p *prompt.Prompt) (*intake.Reply, error) {
	if asked := p.FallbackFor(); asked != "" {
		down, _ := s.env.Pool.Model(asked)
		return nil, prompt.NoBackend(down)
	}
	up := slices.DeleteFunc(slices.Clone(p.Backends), func(b *router.Backend) bool { return b.Standing() == router.Unhealthy })
	h := handler{service: s, call: p.Call, prompt: p}
	return h.broadcast(control.Command{ChangesModels: true}, up)
}
