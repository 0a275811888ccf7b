package proxy

import (
	"slices"
	"strings"

	"kvca/proxy/internal/control"
	"kvca/proxy/internal/ollama"
	"kvca/router"
	"kvca/state/cbr"
)

// listTags lists the models that the client may use.
func (h *localHandler) listTags() (*localReply, error) {
	m, installed := newModelResolver(h.call), h.service.installed.Read(h.call.env.Pool)
	models := []ollama.Model{}
	for _, card := range m.visibleCards() {
		models = append(models, installed[m.listedName(card.ID)].For(card))
	}
	slices.SortFunc(models, func(a, b ollama.Model) int { return strings.Compare(a.Name, b.Name) })
	return h.call.client.replyJSON(map[string]any{"models": models})
}

// listLoaded lists those of them that an Ollama server has in memory.
func (h *localHandler) listLoaded() (*localReply, error) {
	loaded, models := h.service.loaded.Read(h.call.env.Pool), []ollama.Model{}
	for _, card := range newModelResolver(h.call).visibleCards() {
		if model, ok := loaded[card.ID]; ok {
			models = append(models, model.For(card))
		}
	}
	return h.call.client.replyJSON(map[string]any{"models": models})
}

// unloadsModel reports whether the call is that of `ollama stop`.
func unloadsModel(c *call) bool {
	api := c.client.endpoint.cbr
	return (api == cbr.OllamaGenerate || api == cbr.OllamaChat) && ollama.IsUnload(c.body.data)
}

// unloadModel unloads the prompt's model from every server that is up. Ollama lets any client do that. The error is a 503.
func (s *localService) unloadModel(p *modelPrompt) (*localReply, error) {
	if asked := p.fallbackFor(); asked != "" {
		down, _ := s.env.Pool.Model(asked)
		return nil, noBackend(down)
	}
	up := slices.DeleteFunc(slices.Clone(p.backends), func(b *router.Backend) bool { return b.Standing() == router.Unhealthy })
	h := localHandler{service: s, call: p.call, prompt: p}
	return h.broadcast(control.Command{ChangesModels: true}, up)
}
