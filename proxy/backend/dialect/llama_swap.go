package dialect

import (
	"cmp"
	"encoding/json"
	"slices"
)

const llamaSwapOwner = "llama-swap"

// llamaSwap starts a server for the model that a request specifies, usually llama.cpp, and stops
// another for it. Its metrics say nothing about those servers.
var llamaSwap = &Dialect{
	Name:  "llama-swap",
	owner: llamaSwapOwner,

	IgnoresCacheSalt: true,
	SaltScope:        "for the models that it runs on llama.cpp",

	readProperties: readLlamaSwapProperties,

	fixCard:       setLlamaSwapRoot,
	ChoosesByName: true,

	signs: Generic.signs,
	errors: errorWords{
		loadFailed: []string{
			"upstream command exited prematurely", "health check timed out after", "failed to start command",
			"unable to start process", // earlier versions, with the status 502
		},
	},
}

// readLlamaSwapProperties reads which models are loaded: from the cards, or at /running if they
// don't say. The cards say it by a status, as the cards of llama.cpp's router mode do. Without one,
// llamaLoadedModels returns a list with no origin (From). An alias or a selector runs no server of
// its own, so it does not count as running.
func readLlamaSwapProperties(get Getter, cards []ModelCard) (Properties, error) {
	if loaded := llamaLoadedModels(cards); loaded.From != "" {
		running := 0
		for _, c := range cards {
			if kind := readLlamaSwapMeta(c).Type; llamaLoadStatus(c) == "loaded" && !c.isUnlisted && (kind == "" || kind == "model") {
				running++
			}
		}
		return loadsOnDemand(loaded.Value, running), nil
	}
	var page struct {
		Running []struct{ Model, State string }
	}
	if err := get("/running", &page); err != nil || page.Running == nil {
		return Properties{}, err
	}
	loaded := []string{}
	for _, server := range page.Running {
		if server.State == "ready" || server.State == "starting" {
			loaded = append(loaded, server.Model)
		}
	}
	return loadsOnDemand(loaded, len(loaded)), nil
}

// llamaSwapMeta is what llama-swap's cards say about a name.
type llamaSwapMeta struct {
	// Type is model, or a word such as alias or selector for a name that leads to other models.
	// Earlier versions have none.
	Type    string
	Aliases []string // of a model
	ModelID string   // of an alias
}

func readLlamaSwapMeta(c ModelCard) llamaSwapMeta {
	var meta struct{ LlamaSwap llamaSwapMeta }
	_ = json.Unmarshal(c.Extra["meta"], &meta) // the operator may add fields of any kind
	return meta.LlamaSwap
}

// setLlamaSwapRoot gives all names of one model the same root, so that they share their cache and
// their limits (ServedNames).
func setLlamaSwapRoot(c *ModelCard) {
	if c.OwnedBy == llamaSwapOwner {
		c.Root = cmp.Or(c.Root, readLlamaSwapMeta(*c).ModelID, c.ID)
	}
}

// AppendAliasCards appends an unlisted card for each alias of llama-swap that has none, up to
// MaxModels cards and maxNameBytes a name. Unlike one of ModelCard.Aliases, such a name must reach
// the server as it is: it may select parameters there (setParamsByID).
func AppendAliasCards(cards []ModelCard, maxNameBytes int) []ModelCard {
	for _, model := range cards {
		if model.OwnedBy != llamaSwapOwner {
			continue
		}
		aliases := readLlamaSwapMeta(model).Aliases
		for _, alias := range aliases[:min(len(aliases), maxAliases)] {
			isNew := !slices.ContainsFunc(cards, func(c ModelCard) bool { return c.ID == alias })
			if isNew && alias != "" && len(alias) <= maxNameBytes && len(cards) < MaxModels {
				card := model
				card.ID = alias
				card.isUnlisted = true
				cards = append(cards, card)
			}
		}
	}
	return cards
}
