package intake

import (
	"maps"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/attempt"
	"kvca/proxy/internal/form"
	"kvca/proxy/kvtransfer"
)

// GuardTransfers returns the request without an untrusted client's transfer fields and routing
// headers, whatever Config.Steering says. One such field can stop an engine that has a KV connector,
// or make it answer from another client's cache. The error is an *apierror.Error.
func (cl *Caller) GuardTransfers(c *Client, out attempt.Request) (attempt.Request, error) {
	if cl.Trusted {
		return out, nil
	}
	if !c.Config.Steering.Headers { // else PrepareHeader has done it
		out.Header = maps.Clone(out.Header)
		bodyfilter.StripHeaders(out.Header)
		cl.setPriority(out.Header, c.Config.EnginePriority)
	}
	if c.IsForm() {
		if err := checkFormForTransfers(out.Body, c.FormBoundary()); err != nil {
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
