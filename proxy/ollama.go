package proxy

import (
	"io"
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/ollama"
	"kvca/router"
	"kvca/state/cbr"
)

// The gateway answers Ollama's lists for the whole fleet.
var (
	tagList    = &endpoint{path: "/api/tags", methods: []string{http.MethodGet, http.MethodHead}, style: apierror.Ollama, local: (*exchange).listTags}
	loadedList = &endpoint{path: "/api/ps", methods: []string{http.MethodGet}, style: apierror.Ollama, local: (*exchange).listLoaded}
)

// listTags lists the models that the client may use.
func (x *exchange) listTags() error {
	m, installed := &x.routing.models, x.p.installed.Read(x.p.pool)
	models := []ollama.Model{}
	for _, card := range m.visibleCards() {
		models = append(models, installed[m.listedName(card.ID)].For(card))
	}
	slices.SortFunc(models, func(a, b ollama.Model) int { return strings.Compare(a.Name, b.Name) })
	x.client.answerJSON(map[string]any{"models": models})
	return nil
}

// listLoaded lists those of them that an Ollama server has in memory.
func (x *exchange) listLoaded() error {
	loaded, models := x.p.loaded.Read(x.p.pool), []ollama.Model{}
	for _, card := range x.routing.models.visibleCards() {
		if model, ok := loaded[card.ID]; ok {
			models = append(models, model.For(card))
		}
	}
	x.client.answerJSON(map[string]any{"models": models})
	return nil
}

// acceptOldModelName lets /api/show name its model in "name".
func (r *routing) acceptOldModelName() error {
	if r.client.endpoint.path == "/api/show" {
		if moved := ollama.MoveNameToModel(r.body.data); moved != nil {
			return r.body.replace(moved)
		}
	}
	return nil
}

// unloadsModel reports whether the request is that of `ollama stop`.
func (x *exchange) unloadsModel() bool {
	api := x.client.endpoint.cbr
	return (api == cbr.OllamaGenerate || api == cbr.OllamaChat) && ollama.IsUnload(x.body.data)
}

// unloadModel unloads the model from every server that is up. Ollama lets any client do that.
func (x *exchange) unloadModel() error {
	r := &x.routing
	if asked := r.models.fallbackFor; asked != "" {
		return noBackend(currentBackends(x.p.pool, asked, nil))
	}
	up := slices.DeleteFunc(slices.Clone(r.backends), func(b *router.Backend) bool { return b.Standing() == router.Unhealthy })
	return x.broadcast(control.Command{ChangesModels: true}, up)
}

// serveRoot answers at the root, in words like Ollama's, which some clients look for.
func (x *exchange) serveRoot() error {
	c := &x.client
	c.status, c.started = http.StatusOK, true
	c.w.Header()["Content-Type"] = []string{"text/plain; charset=utf-8"}
	_, _ = io.WriteString(c.w, "KVCA is running, for clients of OpenAI, Anthropic and Ollama\n") // a client that is gone loses nothing
	return nil
}
