package prompt

import (
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/setup"
)

// adapterFields are the members by which engines take an adapter beside the model: SGLang,
// llama.cpp and TGI, which looks in parameters.
var adapterFields = []string{"lora_path", "lora", "adapter_id"}

// checkModelFields guards a tenant's model list. It refuses a body in which another parser may find
// another model, and adapters that are not on the list.
func (m *ModelResolver) checkModelFields(e *setup.Endpoint, body []byte) error {
	if !m.caller.HasModelList() {
		return nil
	}
	names := []string{"model"}
	if e.Style == apierror.Ollama {
		names = append(names, "name") // as old versions call it
	}
	models, err := bodyfilter.Find(body, names...)
	if err != nil {
		return apierror.FromFilter(err)
	}
	if len(models) > 1 {
		return apierror.BadRequest("ambiguous_model", "The request names its model more than once, counting other spellings: send one \"model\".", "model")
	}
	if e.Command != nil && e.Command.NamesAdapter() { // its lora_path is a file's: see checkAdapterCommand
		return nil
	}
	adapters, err := bodyfilter.Find(body, adapterFields...)
	if err != nil {
		return apierror.FromFilter(err)
	}
	parameters, err := bodyfilter.Find(body, "parameters")
	if err != nil {
		return apierror.FromFilter(err)
	}
	for _, p := range parameters {
		more, err := bodyfilter.Find(p, adapterFields...)
		if err != nil {
			return apierror.FromFilter(err)
		}
		adapters = append(adapters, more...)
	}
	for _, a := range adapters {
		if err := m.checkAdapter(a); err != nil {
			return err
		}
	}
	return nil
}

// checkAdapter takes the value of a member that chooses adapters: null, or names that the
// tenant may use as models.
func (m *ModelResolver) checkAdapter(value []byte) error {
	names, ok := adapterNames(value)
	if !ok {
		return apierror.Forbidden("model_not_allowed",
			"The request chooses adapters in a way that can't be checked against the models of the key that was sent. Name the adapter as the model.", "model")
	}
	bases := m.pool.BaseModels()
	for _, name := range names {
		if !m.mayUse(name) && !m.mayUseAdapter(bases, name) {
			return modelNotAllowed(name)
		}
	}
	return nil
}

// mayUseAdapter reports whether the tenant may use the adapter as BASE:NAME, with each base that has it.
func (m *ModelResolver) mayUseAdapter(bases []string, name string) (allowed bool) {
	for _, base := range bases {
		model := adapterModel(base, name)
		if m.pool.Adapter(model) == "" {
			continue
		}
		if !m.mayUse(model) {
			return false
		}
		allowed = true
	}
	return allowed
}

// modelNotAllowed refuses a model that exists and is not the tenant's to use.
func modelNotAllowed(model string) *apierror.Error {
	return apierror.Forbidden("model_not_allowed",
		"The model "+apierror.Quote(model)+" is not allowed for this client. GET /v1/models lists the allowed models.", "model")
}
