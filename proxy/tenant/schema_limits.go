package tenant

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/document"
)

// limits reads those of a model, or under "" those of the tenant. It refuses zero, which means "unlimited" in Limits but reads as "nothing
// allowed".
func (r *parsedFile) limits(t *Tenant, model string, n document.Value, p position) Limits {
	var l Limits
	before := r.faultCount()
	var burst position
	weight := -1.0
	r.mapping(n, p, map[string]decodeFunc{
		"requests_per_second": r.rate(&l.Requests),
		"tokens_per_second":   r.rate(&l.Tokens),
		"concurrent":          r.integer(&l.Concurrent, 1, maxConcurrent),
		"burst":               noting(&burst, r.duration(&l.Burst, minBurst, maxBurst)),
		"cached_token_weight": r.number(&weight, 0, 1),
	})
	if weight >= 0 {
		t.setCachedWeight(model, weight)
	}
	rated := l.Requests > 0 || l.Tokens > 0
	if burst.path != "" && !rated && r.faultCount() == before {
		r.fault(burst, "has no rate to apply to: want it beside requests_per_second or tokens_per_second")
	}
	if rated && l.Burst == 0 {
		l.Burst = defaultBurst
	}
	return l
}

func (r *parsedFile) rate(into *float64) decodeFunc {
	take := r.number(into, minPerSecond, maxPerSecond)
	return func(n document.Value, p position) {
		if v, err := strconv.ParseFloat(n.Text, 64); err == nil && v == 0 {
			r.fault(p, "0 would be no limit: leave it out for none; to block a tenant, remove its keys")
			return
		}
		take(n, p)
	}
}

func (r *parsedFile) perModel(t *Tenant, n document.Value, p position) {
	t.PerModel = make(map[string]Limits)
	r.fields(n, p, nil, func(model string, n document.Value, p position) {
		if model == "" || len(model) > maxModelBytes || strings.HasSuffix(model, "*") {
			r.fault(p, "want the name of one model, without a *")
		}
		if len(t.PerModel) == maxModels {
			r.fault(p, "more than %d models: want fewer", maxModels)
			return
		}
		t.PerModel[model] = r.limits(t, model, n, p)
	})
}

// checkPerModel reports limits on models that the tenant may not use.
func (r *parsedFile) checkPerModel(t *Tenant, p position) {
	for _, model := range slices.Sorted(maps.Keys(t.PerModel)) {
		if !t.Allows(model) {
			r.fault(p, "per_model: %.80q is not one of the tenant's models: add it to models, or remove it here", model)
		}
	}
}
