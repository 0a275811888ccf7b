package intake

import (
	"slices"

	"kvca/internal/form"
	"kvca/proxy/backend/bodyfilter"
	"kvca/state/cbr"
)

// identityFields name a request's user, tenant, session or trace. No API needs them for its response.
var identityFields = []string{
	"user", "safety_identifier", "metadata", "client_metadata", "litellm_*", "custom_labels",
	"cache_salt", "extra_key", "request_id", "rid", "session_id", "trace_id",
}

// privateFields are the fields that an outside provider never gets.
var privateFields = slices.Clip(slices.Concat(identityFields, bodyfilter.PlacementFields()))

// ProviderRules returns the rules for a JSON body that goes to an outside provider. A field that they don't know passes, since it may
// shape the response. prompt_cache_key often names a user or a session, and a hash of it serves the provider's cache equally well.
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
