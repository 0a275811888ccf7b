package prompt

import (
	"encoding/json"
	"path"
	"slices"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/control"
	"kvca/proxy/internal/intake"
	"kvca/state/cbr"
)

// ReadCommand fills a zero prompt with the model and the backends of a control request, and books the request against its
// tenant's limits. The error is an *apierror.Error. Such a prompt has no chain, and need not be closed.
func (p *Prompt) ReadCommand(c *intake.Call) error {
	r := p.newReader(nil, c)
	err := r.identifyCommand()
	p.NameInRecord()
	if err != nil {
		return err
	}
	return r.checkLimits()
}

// identifyCommand finds the model in the query or the body. A command without one is for all engines,
// unless that could harm another model or the tenant may use only some.
func (r *reader) identifyCommand() error {
	m, e := &r.models, r.client.Endpoint
	if err := m.checkModelFields(e, r.body.Data); err != nil {
		return err
	}
	name := r.client.Request.URL.Query().Get("model")
	if inBody, _ := bodyfilter.Find(r.body.Data, "model"); len(inBody) > 0 { // engines judge a malformed body
		_ = json.Unmarshal(inBody[len(inBody)-1], &name)
	}
	if name == "" && !m.caller.HasModelList() && (!e.Command.NeedsModel || len(m.pool.BaseModels()) <= 1) {
		r.Backends = m.pool.All()
		return nil
	}
	m.noFallback = true
	model, _, err := m.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model}, 0)
	return m.checkAdapterCommand(e.Command, model, r.body.Data)
}

// checkAdapterCommand lets a tenant with a model list load and unload only adapters that are on it. model
// is the one whose engines get the command. The error is a 403.
func (m *ModelResolver) checkAdapterCommand(command *control.Command, model string, body []byte) error {
	if !command.NamesAdapter() || !m.caller.HasModelList() {
		return nil
	}
	names := findTexts(body, "lora_name")
	if len(names) == 0 || slices.Contains(names, "") {
		return apierror.Forbidden("model_not_allowed", `This API key is limited to some models: name the adapter in "lora_name", as a string in a JSON body.`, "lora_name")
	}
	for _, name := range names {
		if !m.mayChangeAdapter(command, model, name) {
			return apierror.Forbidden("model_not_allowed", "This API key may not load or unload "+apierror.Quote(name)+": want an adapter whose name is among its models.", "lora_name")
		}
	}
	if slices.ContainsFunc(findTexts(body, "lora_path"), m.isForeignAdapterPath) {
		return apierror.Forbidden("model_not_allowed", "The files at lora_path are those of an adapter that this API key may not use.", "lora_path")
	}
	return nil
}

// mayChangeAdapter reports whether the tenant may use the name under which the engines serve an adapter.
func (m *ModelResolver) mayChangeAdapter(command *control.Command, model, name string) bool {
	bases := m.pool.BaseModels()
	switch {
	case slices.Contains(bases, name): // the adapter would answer in place of the base model
		return false
	case command.UnderBase && slices.Contains(bases, model) && m.mayUse(adapterModel(model, name)):
		return true
	}
	return m.mayUse(name)
}

// isForeignAdapterPath reports whether engines list the files at a path only under adapters that the
// tenant may not use.
func (m *ModelResolver) isForeignAdapterPath(files string) (foreign bool) {
	for _, card := range m.pool.ModelCards() {
		if card.Root == "" || path.Clean(card.Root) != path.Clean(files) {
			continue
		}
		if m.mayUse(card.ID) || m.mayUse(m.pool.Adapter(card.ID)) {
			return false
		}
		foreign = true
	}
	return foreign
}

// findTexts returns the values of a member in all its spellings, with "" for one that is no string.
func findTexts(body []byte, member string) []string {
	values, _ := bodyfilter.Find(body, member) // checkModelFields has refused a malformed body
	texts := make([]string, len(values))
	for i, value := range values {
		_ = json.Unmarshal(value, &texts[i]) // which leaves ""
	}
	return texts
}
