package prompt

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/control"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/setup"
	"kvca/state/cbr"
)

// ModelResolver turns the name that a client uses into the model that serves the request. It
// applies aliases, the tenant's permissions and fallback models.
type ModelResolver struct {
	pool   *backend.Pool
	cfg    *setup.ActiveConfig
	call   *intake.Call
	caller *intake.Caller
	barred Barred
	needs  needs

	fallbackFor string // the requested model, if another one serves the request
	unknownName string // the start of an unknown name, for the request's record
	unlisted    string // the name for backends, if it is routed under a prefix
	noFallback  bool   // no other model can serve the request, as for a stored response
}

// NewModelResolver returns the resolver of a call that has had no attempt.
func NewModelResolver(c *intake.Call) *ModelResolver {
	return &ModelResolver{pool: c.Env.Pool, cfg: c.Config, call: c, caller: &c.Caller}
}

// needs is what a call asks of any model that serves it. It is the zero value until the body has
// been parsed.
type needs struct {
	isRead       bool
	length       length
	numCtx       int64 // see Prompt.NumCtx
	hasTokenIDs  bool
	narrowsTools bool
	least        *lowerBound // in the call's first prompt; nil if length is unknown
}

// resolveModel returns the model for a name, which may be empty, and the rules of its CBR. An
// unknown model is a 404 before anything else in the body is checked.
func (m *ModelResolver) resolveModel(name string) (model string, rules *cbr.Rules, err error) {
	if name == "" {
		if name, err = m.onlyModel(); err != nil {
			return "", nil, err
		}
	}
	model = m.findModel(name)
	m.fallbackFor = ""
	if other := m.chooseFallback(model); other != "" {
		m.fallbackFor = model
		model = other
	}
	if _, known := m.pool.Model(model); !known {
		// The operator has configured the model, so it may come back.
		if why := m.whyNoFallback(model); why != "" && m.mayUse(model) {
			return "", nil, apierror.Unavailable("no_backend", "No backend serves the model at the moment. "+why)
		}
		return "", nil, m.unknownModelError(name)
	}
	if !m.mayUse(m.nameAtBackend(model)) {
		return "", nil, modelNotAllowed(name)
	}
	return model, cmp.Or(m.cfg.Rules[model], m.cfg.Rules[m.pool.MainName(model)], m.cfg.Rules[""]), nil
}

// nameAtBackend returns the name that backends get for a result of resolveModel.
func (m *ModelResolver) nameAtBackend(model string) string {
	if m.unlisted != "" && backend.IsPrefix(model) {
		return m.unlisted
	}
	return model
}

// findModel is ListedName, or the prefix in a backend's models that covers an unknown name.
// Otherwise the model lists are read again if no backend serves the name. A request that a fallback
// model can serve does not wait for them.
func (m *ModelResolver) findModel(name string) string {
	m.pool.AwaitReplacement(m.call.Client.Request.Context(), m.ListedName(name))
	model := m.ListedName(name)
	if m.isServed(model) {
		return model
	}
	if prefix := m.pool.PrefixOf(model); prefix != "" && m.pool.Ready() {
		m.unlisted = model
		return prefix
	}
	if !m.mayUse(model) {
		return model
	}
	if m.chooseFallback(model) != "" {
		m.pool.RefreshModels()
		return model
	}
	m.pool.SearchModel(name, func() bool { return m.isServed(m.ListedName(name)) })
	return m.ListedName(name)
}

func (m *ModelResolver) isServed(model string) bool {
	backends, _ := m.pool.Model(model)
	return len(backends) > 0
}

// ListedName is the name under which backends list the model of a client's name or alias.
func (m *ModelResolver) ListedName(name string) string {
	return m.pool.ListedName(m.cfg.ResolveAlias(name))
}

// mayUse reports whether the tenant's list has the model, in any spelling that its engines accept.
func (m *ModelResolver) mayUse(model string) bool { return m.call.Env.Allows(m.caller.Tenant, model) }

// modelFilter returns mayUse for many models: it reads the tenant's list once.
func (m *ModelResolver) modelFilter() (mayUse func(model string) bool) {
	t := m.caller.Tenant
	if !m.caller.HasModelList() {
		return func(string) bool { return true }
	}
	listed := make(map[string]bool, len(t.Models))
	for _, name := range t.Models {
		listed[m.pool.ListedName(name)] = true
	}
	return func(model string) bool { return listed[model] || t.Allows(model) }
}

// unknownModelError is the error for a model that no backend has listed.
func (m *ModelResolver) unknownModelError(name string) error {
	m.unknownName = fmt.Sprintf("%.64s", name)
	if !m.pool.Ready() {
		return apierror.Unavailable("starting", "The gateway is still asking its backends which models they serve. Try again shortly.")
	}
	known := m.VisibleNames()
	// A restart while the engines are down must not turn 503 into 404.
	if len(known) == 0 || len(m.pool.Models()) == 0 {
		return noModels(m.pool.All())
	}
	err := apierror.UnknownModel(name, known)
	if m.cfg.Aliases[name] != "" {
		err.Message = fmt.Sprintf("The name %q is an alias of a model that no backend serves. Ask the gateway's operator to correct the alias.", name)
	}
	return err
}

// onlyModel returns the model for a request that specifies none, if only one is served. Adapters
// don't count.
func (m *ModelResolver) onlyModel() (string, error) {
	models := m.pool.BaseModels()
	if len(models) == 0 {
		models = m.pool.ScaledToZero()
	}
	if len(models) == 1 && m.mayUse(models[0]) {
		return models[0], nil
	}
	mayUse := m.modelFilter()
	models = slices.DeleteFunc(models, func(name string) bool { return !mayUse(name) })
	if len(models) == 0 {
		return "", noModels(m.pool.All())
	}
	return "", apierror.BadRequest("missing_model", fmt.Sprintf("The request specifies no model, and there are several here: set \"model\" to one of %s.", strings.Join(models[:min(len(models), 20)], ", ")), "model")
}

// VisibleNames are the names that the client may use, aliases included, sorted.
func (m *ModelResolver) VisibleNames() []string {
	names := append(m.pool.Models(), m.pool.ScaledToZero()...)
	for alias := range m.cfg.Aliases {
		if _, known := m.pool.Model(m.ListedName(alias)); known {
			names = append(names, alias)
		}
	}
	slices.Sort(names)
	mayUse := m.modelFilter()
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !mayUse(m.ListedName(name)) })
}

// limitedNames are the names of a model under which the tenant has limits, sorted.
func (m *ModelResolver) limitedNames(model string) (names []string) {
	for name := range m.caller.Tenant.PerModel {
		if m.ListedName(name) == model {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// VisibleCards are the models' cards. An alias has its model's card, with the alias as the name and
// the model as the root.
func (m *ModelResolver) VisibleCards() []dialect.ModelCard {
	cards := m.pool.ModelCards()
	cards = append(cards, m.pool.ScaledToZeroCards()...)
	mayUse := m.modelFilter()
	cards = slices.DeleteFunc(cards, func(c dialect.ModelCard) bool { return !mayUse(c.ID) })
	own := len(cards)
	for alias := range m.cfg.Aliases {
		model := m.ListedName(alias)
		if i := slices.IndexFunc(cards[:own], func(c dialect.ModelCard) bool { return c.ID == model }); i >= 0 {
			card := cards[i]
			card.ID, card.Root = alias, model
			cards = append(cards, card)
		}
	}
	return cards
}

// adapterFields are the fields by which engines accept an adapter in addition to the model: SGLang,
// llama.cpp and TGI, which looks in parameters.
var adapterFields = []string{"lora_path", "lora", "adapter_id"}

// checkModelFields guards a tenant's model list. It rejects a body in which another parser may find
// another model, and adapters that are not on the list.
func (m *ModelResolver) checkModelFields(e *setup.Endpoint, body bodyfilter.Text) error {
	if !m.caller.HasModelList() {
		return nil
	}
	names := []string{"model"}
	if e.Style == apierror.Ollama {
		names = append(names, "name") // as old versions call it
	}
	models, err := body.Find(names...)
	if err != nil {
		return apierror.FromFilter(err)
	}
	if len(models) > 1 {
		return apierror.BadRequest("ambiguous_model", "The request specifies its model more than once, counting other spellings: send one \"model\".", "model")
	}
	// Its lora_path is a file's path: see checkAdapterCommand.
	if e.Command != nil && e.Command.NamesAdapter() {
		return nil
	}
	adapters, err := body.Find(adapterFields...)
	if err != nil {
		return apierror.FromFilter(err)
	}
	parameters, err := body.Find("parameters")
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

// checkAdapter checks the value of a field that chooses adapters: null, or names that the tenant
// may use as models.
func (m *ModelResolver) checkAdapter(value []byte) error {
	names, ok := adapterNames(value)
	if !ok {
		return apierror.Forbidden("model_not_allowed",
			"The request chooses adapters in a way that can't be checked against the models of the key that was sent. Specify the adapter as the model.", "model")
	}
	bases := m.pool.BaseModels()
	for _, name := range names {
		if !m.mayUse(name) && !m.mayUseAdapter(bases, name) {
			return modelNotAllowed(name)
		}
	}
	return nil
}

// mayUseAdapter reports whether the tenant may use the adapter as BASE:NAME, with each base that
// has it.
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

// modelNotAllowed rejects a model that exists and that the tenant may not use.
func modelNotAllowed(model string) *apierror.Error {
	return apierror.Forbidden("model_not_allowed",
		"The model "+apierror.Quote(model)+" is not allowed for this client. GET /v1/models lists the allowed models.", "model")
}

// checkAdapterCommand lets a tenant with a model list load and unload only adapters that are on it.
// model is the one whose engines get the command. The error is a 403.
func (m *ModelResolver) checkAdapterCommand(command *control.Command, model string, body []byte) error {
	if !command.NamesAdapter() || !m.caller.HasModelList() {
		return nil
	}
	names := findTexts(body, "lora_name")
	if len(names) == 0 || slices.Contains(names, "") {
		return apierror.Forbidden("model_not_allowed", `This API key is limited to some models: specify the adapter in "lora_name", as a string in a JSON body.`, "lora_name")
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

// mayChangeAdapter reports whether the tenant may use the name under which the engines serve an
// adapter.
func (m *ModelResolver) mayChangeAdapter(command *control.Command, model, name string) bool {
	bases := m.pool.BaseModels()
	switch {
	case slices.Contains(bases, name): // the adapter would replace the base model
		return false
	case command.UnderBase && slices.Contains(bases, model) && m.mayUse(adapterModel(model, name)):
		return true
	}
	return m.mayUse(name)
}

// isForeignAdapterPath reports whether engines list the files at a path only under adapters that
// the tenant may not use.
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

// findTexts returns the values of a field in all its spellings, with "" for one that is not a
// string.
func findTexts(body []byte, member string) []string {
	values, _ := bodyfilter.Find(body, member) // checkModelFields has rejected a malformed body
	texts := make([]string, len(values))
	for i, value := range values {
		_ = json.Unmarshal(value, &texts[i]) // which leaves ""
	}
	return texts
}
