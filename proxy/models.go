package proxy

import (
	"net/http"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
)

const modelsPrefix = "/v1/models/"

// modelList is what the gateway answers by itself.
var modelList = &endpoint{path: "/v1/models", methods: []string{http.MethodGet, http.MethodHead}, local: (*admission).listModels}

// listModels answers /v1/models and /v1/models/{model}: what the backends list,
// merged, and the aliases under their own names; of those what the client may use.
func (x *admission) listModels() (*localReply, error) {
	c, m := &x.client, &x.routing.models
	cards := m.visibleCards()
	name, one := strings.CutPrefix(c.r.URL.Path, modelsPrefix)
	if !one {
		return c.replyJSON(struct {
			Object string              `json:"object"`
			Data   []backend.ModelCard `json:"data"`
		}{"list", cards})
	}
	listed := name
	if x.cfg.Aliases[name] == "" {
		listed = m.listedName(name)
	}
	for _, card := range cards {
		if card.ID == listed {
			return c.replyJSON(card)
		}
	}
	return nil, apierror.UnknownModel(name, m.visibleNames())
}

// visibleCards are the models' cards; an alias has the card of its model with the alias
// for a name and the model for a root.
func (m *modelResolver) visibleCards() []backend.ModelCard {
	cards := m.pool.ModelCards()
	cards = append(cards, m.pool.ScaledToZeroCards()...)
	mayUse := m.modelFilter()
	cards = slices.DeleteFunc(cards, func(c backend.ModelCard) bool { return !mayUse(c.ID) })
	own := len(cards)
	for alias := range m.cfg.Aliases {
		model := m.listedName(alias)
		if i := slices.IndexFunc(cards[:own], func(c backend.ModelCard) bool { return c.ID == model }); i >= 0 {
			card := cards[i]
			card.ID, card.Root = alias, model
			cards = append(cards, card)
		}
	}
	return cards
}
