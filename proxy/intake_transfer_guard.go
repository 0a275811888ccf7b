package proxy

import (
	"maps"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/form"
	"kvca/proxy/kvtransfer"
)

// guardTransfers returns the request without an untrusted client's transfer fields and routing
// headers, whatever Config.Steering says. One such field can stop an engine that has a KV connector,
// or make it answer from another client's cache. The error is an *apierror.Error.
func (cl *caller) guardTransfers(c *client, out attempt.Request) (attempt.Request, error) {
	if cl.trusted {
		return out, nil
	}
	if !c.cfg.Steering.Headers { // else prepareHeader has done it
		out.Header = maps.Clone(out.Header)
		bodyfilter.StripHeaders(out.Header)
		cl.setPriority(out.Header, c.cfg.EnginePriority)
	}
	if c.isForm() {
		if err := checkFormForTransfers(out.Body, c.formBoundary()); err != nil {
			return out, err
		}
	}
	var err error
	out.Body, err = kvtransfer.StripFields(out.Body)
	return out, apierror.FromFilter(err)
}

// checkFormForTransfers refuses a form that may have transfer fields. vLLM reads the form field
// vllm_xargs as JSON.
func checkFormForTransfers(body []byte, boundary string) error {
	spans, allowed := form.Fields(body, boundary, "vllm_xargs")
	for _, span := range spans {
		allowed = allowed && !kvtransfer.HasFields(body[span[0]:span[1]])
	}
	if allowed {
		return nil
	}
	return apierror.Forbidden("field_not_allowed",
		"The form has transfer parameters in vllm_xargs, or a part that engines may parse differently. Leave it out.", "vllm_xargs")
}
