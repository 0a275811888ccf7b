package prompt

import (
	"encoding/json"
	"slices"

	"kvca/proxy/request/apierror"
	"kvca/router/fleet"
	"kvca/state/session"
)

// identifyAdapter makes the engines that list the adapter of SGLang's lora_path the candidates. Of a
// batch's adapters the rarest decides. An unknown one is left for the engine to refuse.
func (r *reader) identifyAdapter() {
	values, _ := r.body.Find("lora_path") // the body has been parsed
	if len(values) == 0 {
		return
	}
	names, _ := adapterNames(values[len(values)-1])
	r.hasLoRAPath = len(names) > 0
	pool, base := r.models.pool, r.Parsed.Model
	holders := func(name string) []*fleet.Backend {
		list, _ := pool.Model(adapterModel(base, name))
		return list
	}
	if i := slices.IndexFunc(names, func(name string) bool { return len(holders(name)) == 0 }); i >= 0 {
		pool.SearchModel(names[i], func() bool { return len(holders(names[i])) > 0 })
	}
	for _, name := range names {
		if list := holders(name); len(list) > 0 && len(list) <= len(r.Backends) {
			r.Request.Model, r.Backends = adapterModel(base, name), list
		}
	}
}

// IgnoringAdapter lists those of the backends that would answer from the base model, although the request names an adapter.
func (p *Prompt) IgnoringAdapter(backends []*fleet.Backend) (ignoring []*fleet.Backend) {
	pool, e := p.models.pool, p.Call.Client.Endpoint
	if !p.modelIsAdapter && !p.hasLoRAPath || !e.Computes || e.Custom {
		return nil
	}
	for _, facts := range backends {
		if b := pool.Of(facts); b != nil && b.Dialect().IgnoresAdapter(e.Path, p.modelIsAdapter, p.hasLoRAPath) {
			ignoring = append(ignoring, facts)
		}
	}
	return ignoring
}

// checkAdapterApplies refuses a request whose adapter all its backends would ignore.
func (r *reader) checkAdapterApplies() error {
	r.modelIsAdapter = r.models.pool.Adapter(r.Parsed.Model) != ""
	if n := len(r.IgnoringAdapter(r.Backends)); n == 0 || n < len(r.Backends) {
		return nil
	}
	if asked := r.FallbackFor(); asked != "" { // the client's own model may serve it later
		down, _ := r.models.pool.Model(asked)
		return NoBackend(down)
	}
	return apierror.BadRequest("adapter_ignored", "At "+r.client.Endpoint.Path+" this model's engines would ignore the adapter, and answer from the base model. "+
		`Name the adapter as the model at /v1/chat/completions, or in "lora_path" at SGLang's /generate.`, "model")
}

// adapterModel is the name under which SGLang's adapter of a base model is served.
func adapterModel(base, adapter string) string { return base + ":" + adapter }

// adapterNames reads a member that holds a name, a list of names, or null.
func adapterNames(value []byte) (names []string, ok bool) {
	names = make([]string, 1)
	if json.Unmarshal(value, &names[0]) != nil && json.Unmarshal(value, &names) != nil {
		return nil, false
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), true
}

// AdapterKey is the router's name for the request's adapter, 0 for a base model.
func (p *Prompt) AdapterKey() session.Key {
	if p.models.pool.Adapter(p.Request.Model) == "" {
		return 0
	}
	return session.AdapterKey(p.Request.Model)
}
