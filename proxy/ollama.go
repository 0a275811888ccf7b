package proxy

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/proxy/internal/apierror"
)

// tagList answers /api/tags by itself.
var tagList = &endpoint{path: "/api/tags", methods: []string{http.MethodGet, http.MethodHead}, style: apierror.Ollama, local: (*client).listTags}

// ollamaModel is a model as Ollama lists it. The gateway knows no sizes and digests, but clients
// need the members.
type ollamaModel struct {
	Name       string        `json:"name"`
	Model      string        `json:"model"`
	ModifiedAt time.Time     `json:"modified_at"`
	Size       int64         `json:"size"`
	Digest     string        `json:"digest"`
	Details    ollamaDetails `json:"details"`
}

type ollamaDetails struct {
	ParentModel string   `json:"parent_model"`
	Format      string   `json:"format"`
	Family      string   `json:"family"`
	Families    []string `json:"families"`
}

// listTags lists the models that the client may use.
func (c *client) listTags(m *modelResolver) error {
	models := []ollamaModel{}
	for _, card := range m.visibleCards() {
		models = append(models, ollamaModel{
			Name: card.ID, Model: card.ID, ModifiedAt: time.Unix(card.Created, 0).UTC(),
			Details: ollamaDetails{ParentModel: card.Root, Families: []string{}},
		})
	}
	slices.SortFunc(models, func(a, b ollamaModel) int { return strings.Compare(a.Name, b.Name) })
	c.answerJSON(map[string]any{"models": models})
	return nil
}

// serveRoot answers at the root, in words like Ollama's, which some clients look for.
func (c *client) serveRoot(*modelResolver) error {
	c.status, c.started = http.StatusOK, true
	c.w.Header()["Content-Type"] = []string{"text/plain; charset=utf-8"}
	_, _ = io.WriteString(c.w, "KVCA is running, for clients of OpenAI, Anthropic and Ollama\n") // a client that is gone loses nothing
	return nil
}

// defaultTag is what Ollama adds to a name that has no tag.
const defaultTag = ":latest"

// withDefaultTag is the name with its default tag, where backends know it only by that.
func (m *modelResolver) withDefaultTag(name string) string {
	_, known := m.pool.Model(m.cfg.resolveAlias(name))
	if known || strings.Contains(name, ":") {
		return name
	}
	if _, known := m.pool.Model(name + defaultTag); known {
		return name + defaultTag
	}
	return name
}
