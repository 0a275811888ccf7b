package dialect

import (
	"net/http"
	"slices"
)

// lmStudio lists all downloaded models, and loads one at its first request. It has no metrics.
var lmStudio = &Dialect{
	Name:  "lm-studio",
	owner: "organization_owner",

	ContextAdvice: "Load the model in LM Studio with a longer context, or set its context overflow to stop at the limit.",

	IgnoresCacheSalt: true,

	readProperties: readLMStudioProperties,

	errors: errorWords{
		// The server has evicted the model for another request's model.
		fullQueue:  []string{"model unloaded", "model is unloaded"},
		loadFailed: []string{"failed to load model"},
		noPath:     []string{`"Unexpectedendpointormethod.`}, // with the status 200
	},
	unwrapError: unwrapLMStudioError,
}

// unwrapLMStudioError reads the 400 for a model that can't be loaded, has crashed, or was evicted
// during the request.
func unwrapLMStudioError(status int, body []byte) (trueStatus int, text []byte) {
	message := readRefusal(body).Message
	switch {
	case status != http.StatusBadRequest:
	case beginsWith(message, "Failed to load model", "The model has crashed", "Model has unloaded or crashed"):
		return http.StatusInternalServerError, []byte(message)
	case beginsWith(message, "Model unloaded", "Model is unloaded"):
		return http.StatusServiceUnavailable, []byte(message)
	}
	return 0, nil
}

// readLMStudioProperties reads which models are loaded. A request may name a model by its key, or
// by the id of an instance. LM Studio does not report whether it is set to truncate long prompts,
// which is its default.
func readLMStudioProperties(get Getter, _ []ModelCard) (Properties, error) {
	var page struct {
		Models []struct {
			Key       string
			Instances []struct {
				ID     string
				Config struct {
					Context int32 `json:"context_length"`
				}
			} `json:"loaded_instances"`
		}
	}
	if err := get("/api/v1/models", &page); err != nil {
		return Properties{}, err
	}
	if page.Models == nil {
		return readOldLMStudioProperties(get)
	}
	loaded, running := []string{}, 0
	for _, model := range page.Models {
		running += len(model.Instances)
		for _, instance := range model.Instances {
			loaded = append(loaded, model.Key, instance.ID)
		}
	}
	slices.Sort(loaded)
	p := loadsOnDemand(slices.Compact(loaded), running)
	p.CutsPrompts = true
	for _, model := range page.Models {
		p.addContext(model.Key, ModelContext{})
		for _, instance := range model.Instances {
			p.addContext(model.Key, ModelContext{Loaded: int64(instance.Config.Context)})
			p.addContext(instance.ID, ModelContext{Loaded: int64(instance.Config.Context)})
		}
	}
	return p, nil
}

// readOldLMStudioProperties is for versions before 0.4. It returns the zero value if a proxy passes
// only OpenAI's paths.
func readOldLMStudioProperties(get Getter) (Properties, error) {
	var page struct {
		Data []struct{ ID, State string }
	}
	if err := get("/api/v0/models", &page); err != nil || page.Data == nil {
		return Properties{}, err
	}
	loaded := []string{}
	for _, model := range page.Data {
		if model.State == "loaded" {
			loaded = append(loaded, model.ID)
		}
	}
	return loadsOnDemand(loaded, len(loaded)), nil
}
