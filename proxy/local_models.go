package proxy

import (
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
)

// listModels answers /v1/models and /v1/models/{model}: what the backends list,
// merged, and the aliases under their own names; of those what the client may use.
func (h *localHandler) listModels() (*localReply, error) {
	c, m := &h.call.client, newModelResolver(h.call)
	cards := m.visibleCards()
	name, one := strings.CutPrefix(c.r.URL.Path, modelsPrefix)
	if !one {
		return c.replyJSON(struct {
			Object string              `json:"object"`
			Data   []backend.ModelCard `json:"data"`
		}{"list", cards})
	}
	listed := name
	if h.call.cfg.Aliases[name] == "" {
		listed = m.listedName(name)
	}
	for _, card := range cards {
		if card.ID == listed {
			return c.replyJSON(card)
		}
	}
	return nil, apierror.UnknownModel(name, m.visibleNames())
}
