package proxy

import (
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
	tagList    = &endpoint{path: "/api/tags", methods: []string{http.MethodGet, http.MethodHead}, style: apierror.Ollama, local: (*admission).listTags}
	loadedList = &endpoint{path: "/api/ps", methods: []string{http.MethodGet}, style: apierror.Ollama, local: (*admission).listLoaded}
)

// listTags lists the models that the client may use.
func (x *admission) listTags() (*localReply, error) {
	m, installed := &x.routing.models, x.p.installed.Read(x.p.pool)
	models := []ollama.Model{}
	for _, card := range m.visibleCards() {
		models = append(models, installed[m.listedName(card.ID)].For(card))
	}
	slices.SortFunc(models, func(a, b ollama.Model) int { return strings.Compare(a.Name, b.Name) })
	return x.client.replyJSON(map[string]any{"models": models})
}

// listLoaded lists those of them that an Ollama server has in memory.
func (x *admission) listLoaded() (*localReply, error) {
	loaded, models := x.p.loaded.Read(x.p.pool), []ollama.Model{}
	for _, card := range x.routing.models.visibleCards() {
		if model, ok := loaded[card.ID]; ok {
			models = append(models, model.For(card))
		}
	}
	return x.client.replyJSON(map[string]any{"models": models})
}

// acceptOldModelName lets /api/show name its model in "name".
func (r *routing) acceptOldModelName() error {
	if r.client.endpoint.path == "/api/show" {
		if err := r.body.bookCopies(len(r.body.data)); err != nil {
			return err
		}
		defer r.body.releaseCopies()
		if moved := ollama.MoveNameToModel(r.body.data); moved != nil {
			return r.body.replace(moved)
		}
	}
	return nil
}

// unloadsModel reports whether the request is that of `ollama stop`.
func (x *admission) unloadsModel() bool {
	api := x.client.endpoint.cbr
	return (api == cbr.OllamaGenerate || api == cbr.OllamaChat) && ollama.IsUnload(x.body.data)
}

// unloadModel unloads the model from every server that is up. Ollama lets any client do that.
func (x *admission) unloadModel() (*localReply, error) {
	r := &x.routing
	if asked := r.models.fallbackFor; asked != "" {
		return nil, noBackend(currentBackends(x.p.pool, asked, nil))
	}
	up := slices.DeleteFunc(slices.Clone(r.backends), func(b *router.Backend) bool { return b.Standing() == router.Unhealthy })
	return x.broadcast(control.Command{ChangesModels: true}, up)
}

// serveRoot answers at the root, in words like Ollama's, which some clients look for.
func (x *admission) serveRoot() (*localReply, error) {
	return x.client.reply(http.StatusOK, "text/plain; charset=utf-8", []byte("KVCA is running, for clients of OpenAI, Anthropic and Ollama\n")), nil
}
