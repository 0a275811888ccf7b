package prompt

import (
	"encoding/json"
	"slices"

	"kvca/proxy/bodyfilter"
	"kvca/router"
	"kvca/state/session"
)

// identifyAdapter makes the engines that list the adapter of SGLang's lora_path the candidates. Of a
// batch's adapters the rarest decides. An unknown one is left for the engine to refuse.
func (r *reader) identifyAdapter() {
	values, _ := bodyfilter.Find(r.body.Data, "lora_path") // the body has been parsed
	if len(values) == 0 {
		return
	}
	names, _ := adapterNames(values[len(values)-1])
	pool, base := r.models.pool, r.Parsed.Model
	holders := func(name string) []*router.Backend {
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
