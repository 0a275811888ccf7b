package intake

import (
	"encoding/json"
	"slices"

	"kvca/internal/form"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/request/apierror"
	"kvca/state/cbr"
)

// identityFields identify a request's user, tenant, session or trace. No API needs them for its
// response.
var identityFields = []string{
	"user", "safety_identifier", "metadata", "client_metadata", "litellm_*", "custom_labels",
	"cache_salt", "extra_key", "request_id", "rid", "session_id", "trace_id",
}

// privateFields are the fields that an outside provider never gets.
var privateFields = slices.Clip(slices.Concat(identityFields, bodyfilter.PlacementFields()))

// ProviderRules returns the rules for a JSON body that goes to an outside provider. A field that
// they don't know passes, since it may shape the response. prompt_cache_key often identifies a user
// or a session, and a hash of it serves the provider's cache equally well.
func (call *Call) ProviderRules() bodyfilter.Rules {
	return bodyfilter.Rules{Strip: privateFields, Rewrite: []bodyfilter.Rewrite{{Name: "prompt_cache_key", To: call.namespace().rename}}}
}

// HideFormUser replaces the user in a form, as the image APIs have one, by a hash.
func (call *Call) HideFormUser(body *bodyfilter.Draft) {
	spans, _ := form.Fields(body.Data, call.Client.FormBoundary(), "user")
	for _, span := range spans {
		body.Replace(cbr.Span{Start: span[0], End: span[1]}, []byte(call.namespace().name(body.Data[span[0]:span[1]])))
	}
	body.Write()
}

// otherModelFields list further models that a backend may use for a request, in the APIs of
// OpenRouter, Anthropic and LiteLLM.
var otherModelFields = []string{"models", "fallbacks", "context_window_fallbacks", "content_policy_fallbacks"}

// CheckOtherModels rejects a body that lets backend b choose a model which the tenant may not use,
// or which a provider's entry does not list. Known engines ignore those fields.
func (call *Call) CheckOtherModels(body bodyfilter.Text, b *backend.Backend, isProvider bool) error {
	hasList := isProvider && len(b.Config().Models) > 0
	mayRoute := call.Caller.HasModelList() && (isProvider || b.Dialect() == dialect.Generic)
	if !hasList && !mayRoute || call.Client.IsForm() {
		return nil
	}
	isAllowed := func(model string) bool {
		return (!mayRoute || call.Caller.Tenant.Allows(model)) && (!hasList || b.IsConfiguredFor(model))
	}
	values, err := body.Find(otherModelFields...)
	if err != nil {
		return apierror.FromFilter(err)
	}
	for _, value := range values {
		if !namesOnly(value, isAllowed) {
			return apierror.Forbidden("model_not_allowed",
				`The request's "models" or "fallbacks" has a model that is not allowed for this client. GET /v1/models lists the allowed models.`, "model")
		}
	}
	return nil
}

// namesOnly reports whether a JSON value is null, or has only allowed models: as a name, as the
// field "model" of an object, or in a list of those.
func namesOnly(value []byte, isAllowed func(model string) bool) bool {
	var name string
	var inner [][]byte
	switch value[0] {
	case '[':
		bodyfilter.EachElement(value, func(element []byte) bool {
			inner = append(inner, element)
			return true
		})
	case '{':
		if inner, _ = bodyfilter.Find(value, "model"); len(inner) == 0 { // the body has been parsed
			return false
		}
	default:
		return string(value) == "null" || json.Unmarshal(value, &name) == nil && isAllowed(name)
	}
	return !slices.ContainsFunc(inner, func(v []byte) bool { return !namesOnly(v, isAllowed) })
}
