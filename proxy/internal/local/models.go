package local

import (
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
	"kvca/proxy/internal/setup"
)

// listModels answers /v1/models and /v1/models/{model}: what the backends list,
// merged, and the aliases under their own names; of those what the client may use.
func (h *handler) listModels() (*intake.Reply, error) {
	c, m := &h.call.Client, prompt.NewModelResolver(h.call)
	cards := m.VisibleCards()
	name, one := strings.CutPrefix(c.Request.URL.Path, setup.ModelsPrefix)
	if !one {
		return c.ReplyJSON(struct {
			Object string              `json:"object"`
			Data   []backend.ModelCard `json:"data"`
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
