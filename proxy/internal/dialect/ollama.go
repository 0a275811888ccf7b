package dialect

import (
	"encoding/json"
	"errors"
	"strings"

	"kvca/router"
)

// What Ollama adds to a model's name that lacks it.
const (
	// DefaultTag follows the name.
	DefaultTag      = ":latest"
	ollamaNamespace = "library"
	ollamaRegistry  = "registry.ollama.ai/"
)

// Ollama has neither metrics nor HealthPath.
var Ollama = &Dialect{
	Name:     "ollama",
	owner:    ollamaNamespace,
	ownsCard: isOllamaCard,

	IgnoresCacheSalt: true,

	readProperties: readOllamaProperties,

	nameKey: ollamaNameKey,

	usagePaths: []string{"/v1/chat/completions"},

	signs: Signs{NeverAborts: true},
	errors: errorWords{
		badRequest: []string{"required for image input", "image: unknown format"},
		noPath:     []string{"404pagenotfound"},
	},
}

// isOllamaCard reports whether the card has a name with a tag, and that name's namespace as its owner.
func isOllamaCard(c ModelCard) bool {
	return c.OwnedBy != "" && strings.Contains(c.ID, ":") && strings.Contains("/"+c.ID, "/"+c.OwnedBy+"/")
}

func ollamaNameKey(name string) string {
	name = strings.TrimPrefix(strings.ToLower(name), ollamaRegistry)
	return strings.TrimSuffix(strings.TrimPrefix(name, ollamaNamespace+"/"), DefaultTag)
}

// readOllamaProperties reads which models are loaded. It returns the zero value if a proxy passes only
// OpenAI's paths. Ollama does not tell its OLLAMA_NUM_PARALLEL, whose default is 1, and which holds for each model.
func readOllamaProperties(get Getter, _ []ModelCard) (Properties, error) {
	var running struct {
		Models []struct {
			Name    string
			Context int32 `json:"context_length"`
		}
	}
	err := get("/api/ps", &running)
	_, notJSON := errors.AsType[*json.SyntaxError](err)
	if err != nil && !notJSON {
		return Properties{}, err
	}
	if running.Models == nil {
		return Properties{}, nil
	}
	names := []string{}
	tokens := 0
	for _, model := range running.Models[:min(len(running.Models), MaxModels)] {
		names = append(names, model.Name)
		tokens += int(model.Context)
	}
	return Properties{Capacity: router.Capacity{
		Kind:   FromEngine(router.CacheSlots),
		Slots:  router.Count(1, router.FromDefault),
		Tokens: router.Count(tokens, router.FromDefault),
		Loaded: FromEngine(names),

		SlotsPerModel: true,
	}}, nil
}
