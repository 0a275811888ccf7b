package intake

import (
	"maps"
	"net/http"
	"slices"

	"kvca/internal/form"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/backend/ollama"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/setup"
	"kvca/state/cbr"
)

// IsRestricted reports whether the caller may not steer engines, or act on more than its own
// request.
func (cl *Caller) IsRestricted(cfg *setup.ActiveConfig) bool {
	return !cl.Trusted && cfg.Steering.Restricts(cl.Tenant != nil, cl.ownsFleet)
}

// UnloadsModel reports whether the call comes from `ollama stop`.
func (call *Call) UnloadsModel() bool {
	api := call.Client.Endpoint.CBR
	return (api == cbr.OllamaGenerate || api == cbr.OllamaChat) && ollama.IsUnload(call.Body.Data)
}

// filterBody applies --steering to the body, gives it the tenant's own names, and removes the
// configured system lines. It runs before the prompt is read, so the hashes cover what backends
// get.
func (call *Call) filterBody() error {
	isRestricted := call.Caller.IsRestricted(call.Config)
	switch {
	case !isRestricted && call.Caller.Tenant == nil && len(call.Config.DropSystemLines) == 0, len(call.Body.Data) == 0:
		return nil
	case call.Client.IsForm(): // no engine parses a form as JSON
		return call.checkFormExtensions()
	case isRestricted && call.UnloadsModel():
		return steeringRefusal("Unloading a model affects all its clients, and is not allowed here.", "keep_alive")
	}
	// Edits need less memory for each field than the parser.
	if err := call.Body.BookCopies(cbr.ScratchBytes(call.Body.Data)); err != nil {
		return err
	}
	defer call.Body.ReleaseCopies()
	var rules bodyfilter.Rules
	if isRestricted {
		rules = call.Config.SteeringRules
		rules.Within = slices.Clip(rules.Within) // all calls share the list
		call.addRestrictedNames(&rules)
	}
	if call.Caller.Tenant != nil {
		call.addTenantNames(&rules)
	}
	draft := call.Body.draft()
	refused, err := draft.Collect(&rules)
	switch {
	case err != nil:
		return apierror.FromFilter(err)
	case refused != "":
		return fieldRefusal(refused)
	}
	if len(call.Config.DropSystemLines) > 0 && call.Client.Endpoint.CBR != cbr.Other {
		draft.DropSystemLines(call.Config.DropSystemLines)
	}
	return call.Body.write(&draft)
}

// checkFormExtensions rejects a restricted caller's form if its vllm_xargs, which vLLM reads as
// JSON, would be rejected in a JSON body.
func (call *Call) checkFormExtensions() error {
	if !call.Caller.IsRestricted(call.Config) {
		return nil
	}
	spans, _ := form.Fields(call.Body.Data, call.Client.FormBoundary(), "vllm_xargs")
	for _, span := range spans {
		if _, refused, err := bodyfilter.ExtensionRules.Apply(call.Body.Data[span[0]:span[1]]); err != nil || refused != "" {
			return fieldRefusal("vllm_xargs")
		}
	}
	return nil
}

func fieldRefusal(field string) error {
	return steeringRefusal("The field "+apierror.Quote(field)+" controls engine internals and is not allowed here. Leave it out.", field)
}

func steeringRefusal(why, field string) error {
	return apierror.Forbidden("field_not_allowed", why+" The gateway's operator can permit it with trusted: true for the tenant, or with --steering pass.", field)
}

// GuardTransfers removes an untrusted client's transfer fields from the body, and returns the
// header without its routing headers, whatever Config.Steering says. One such field can stop an
// engine that has a KV connector, or make it respond from another client's cache. The error is an
// *apierror.Error.
func (cl *Caller) GuardTransfers(c *Client, header http.Header, body *bodyfilter.Draft) (http.Header, error) {
	if cl.Trusted {
		return header, nil
	}
	if !cl.IsRestricted(c.Config) { // else PrepareHeader has done it
		header = maps.Clone(header)
		bodyfilter.StripHeaders(header)
		cl.setPriority(header, c.Config.EnginePriority)
	}
	if c.IsForm() {
		if err := checkFormForTransfers(body.Data, c.FormBoundary()); err != nil {
			return header, err
		}
	}
	return header, apierror.FromFilter(kvtransfer.StripFields(body))
}

// checkFormForTransfers rejects a form that may have transfer fields. vLLM reads the form field
// vllm_xargs as JSON.
func checkFormForTransfers(body []byte, boundary string) error {
	spans, allowed := form.Fields(body, boundary, "vllm_xargs")
	for _, span := range spans {
		allowed = allowed && !kvtransfer.HasFields(bodyfilter.Text{Data: body[span[0]:span[1]]})
	}
	if allowed {
		return nil
	}
	return apierror.Forbidden("field_not_allowed",
		"The form has transfer parameters in vllm_xargs, or a part that engines may parse differently. Leave it out.", "vllm_xargs")
}
