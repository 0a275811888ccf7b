package dialect

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"kvca/router/fleet"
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

	ContextAdvice: "Restart Ollama with a larger OLLAMA_CONTEXT_LENGTH. Where a client or a Modelfile sets num_ctx, raise that.",

	IgnoresCacheSalt: true,
	TakesNumCtx:      true,

	readProperties: readOllamaProperties,

	nameKey:       ollamaNameKey,
	ChoosesByName: true,

	usagePaths: []string{"/v1/chat/completions"},

	signs: Signs{NeverAborts: true},
	errors: errorWords{
		tooLong:    []string{"prompt is longer than the context length", "input length exceeds the context length", "prompt is too long"},
		badRequest: []string{"required for image input", "image: unknown format"},
		loadFailed: []string{
			"process has terminated", "timed out waiting for llama", "error starting llama-server", "error loading model",
			"unable to load model", "model failed to load", "requires more system memory",
		},
		noPath: []string{"404pagenotfound"},
	},
}

// ManagesOllamaModels reports whether a path is one by which Ollama's commands add, copy or remove
// a server's models.
func ManagesOllamaModels(path string) bool {
	return strings.HasPrefix(path, "/api/blobs/") || slices.Contains([]string{"/api/pull", "/api/push", "/api/create", "/api/copy", "/api/delete"}, path)
}

// isOllamaCard reports whether the card has a name with a tag, and that name's namespace as its
// owner.
func isOllamaCard(c ModelCard) bool {
	return c.OwnedBy != "" && strings.Contains(c.ID, ":") && strings.Contains("/"+c.ID, "/"+c.OwnedBy+"/")
}

func ollamaNameKey(name string) string {
	name = strings.TrimPrefix(strings.ToLower(name), ollamaRegistry)
	return strings.TrimSuffix(strings.TrimPrefix(name, ollamaNamespace+"/"), DefaultTag)
}

// ollamaModel is an entry of /api/ps or /api/tags.
type ollamaModel struct {
	Name    string
	Context int32 `json:"context_length"` // at /api/ps
	// RemoteHost is set for a model that runs in Ollama's cloud.
	RemoteHost   string   `json:"remote_host"`
	Capabilities []string // at /api/tags, in newer versions
	Details      struct {
		Family  string
		Format  string
		Context int32 `json:"context_length"` // the model's limit, in newer versions
	}
}

// The versions of Ollama from which more models follow OLLAMA_NUM_PARALLEL (server/sched.go).
var (
	allFamiliesParallelSince = version{0, 40, 15}
	mlxParallelSince         = version{0, 40, 17}
)

// oneSlotFamilies get one slot before allFamiliesParallelSince, whatever OLLAMA_NUM_PARALLEL is.
var oneSlotFamilies = []string{
	"mllama", "qwen3vl", "qwen3vlmoe", "qwen35", "qwen35moe", "qwen3next", "lfm2", "lfm2moe", "nemotron_h", "nemotron_h_moe", "nemotron_h_omni",
}

// embeddingFamilies cannot generate text. They identify such models where Ollama lists no
// capabilities.
var embeddingFamilies = []string{"bert", "nomic-bert", "nomic-bert-moe"}

// runsOnMLX reports whether Ollama runs the model with MLX, which truncates no prompt
// (server/routes.go).
func (m *ollamaModel) runsOnMLX() bool { return m.Details.Format == "safetensors" }

// hasOneSlot reports whether that version of Ollama runs one request of the model at a time. An
// unknown version counts as old.
func (m *ollamaModel) hasOneSlot(v version) bool {
	switch {
	case m.RemoteHost != "":
		return false
	case m.runsOnMLX():
		return v.isBefore(mlxParallelSince)
	case slices.Contains(oneSlotFamilies, m.Details.Family) && v.isBefore(allFamiliesParallelSince):
		return true
	}
	return len(m.Capabilities) > 0 && !slices.Contains(m.Capabilities, "completion") || slices.Contains(embeddingFamilies, m.Details.Family)
}

// readOllamaModelSlots returns the models that have one slot. It asks for the version only if an
// old one would give any model one slot.
func readOllamaModelSlots(get Getter, models []ollamaModel) map[string]int {
	var server struct{ Version string }
	if slices.ContainsFunc(models, func(m ollamaModel) bool { return m.hasOneSlot(version{}) }) {
		_ = get("/api/version", &server) // it then stays unknown
	}
	v := parseVersion(server.Version)
	slots := make(map[string]int)
	for _, model := range models {
		if model.hasOneSlot(v) && len(slots) < 2*MaxModels {
			slots[model.Name] = 1
			// A configured name may lack the tag.
			slots[strings.TrimSuffix(model.Name, DefaultTag)] = 1
		}
	}
	return slots
}

// readOllamaProperties reads which models are loaded, and with which context. It learns neither if
// a proxy passes only OpenAI's paths. Ollama does not report its OLLAMA_NUM_PARALLEL, whose default
// is 1, and which holds for each model.
func readOllamaProperties(get Getter, cards []ModelCard) (Properties, error) {
	var running struct{ Models []ollamaModel }
	err := get("/api/ps", &running)
	_, notJSON := errors.AsType[*json.SyntaxError](err)
	if err != nil && !notJSON {
		return Properties{}, err
	}
	if running.Models == nil {
		return Properties{CutsPrompts: true}, nil
	}
	// A batch often begins with a model that is not loaded.
	var stored struct{ Models []ollamaModel }
	_ = get("/api/tags", &stored) // the loaded models are known without it
	models := slices.Concat(running.Models, stored.Models)
	names := []string{}
	tokens := 0
	for _, model := range running.Models[:min(len(running.Models), MaxModels)] {
		names = append(names, model.Name)
		tokens += int(model.Context)
	}
	p := Properties{CutsPrompts: true, Capacity: fleet.Capacity{
		Kind:   FromEngine(fleet.CacheSlots),
		Slots:  fleet.Count(1, fleet.FromDefault),
		Tokens: fleet.Count(tokens, fleet.FromDefault),
		Loaded: FromEngine(names),

		SlotsPerModel:      true,
		ModelSlots:         readOllamaModelSlots(get, models),
		KeepsSeveralModels: len(names) > 1,
	}}
	for _, model := range models {
		p.addContext(model.Name, ModelContext{Loaded: int64(model.Context), Longest: int64(model.Details.Context), IsSoft: model.runsOnMLX() || model.RemoteHost != ""})
	}
	for _, card := range cards {
		p.addContext(card.ID, ModelContext{})
	}
	return p, nil
}
