package proxy

import (
	"maps"
	"net/http"

	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/proxy/kvtransfer"
)

// outgoing is a request as one backend gets it.
type outgoing struct {
	header http.Header
	body   []byte
}

// guardTransfers returns the request without an untrusted client's transfer fields and routing
// headers, whatever Config.Steering says. One such field can stop an engine that has a KV connector,
// or make it answer from another client's cache. The error is an *apierror.Error.
func (cl *caller) guardTransfers(c *client, out outgoing) (outgoing, error) {
	if cl.trusted {
		return out, nil
	}
	if !c.cfg.Steering.Headers { // else prepareHeader has done it
		out.header = maps.Clone(out.header)
		bodyfilter.StripHeaders(out.header)
		cl.setPriority(out.header, c.cfg.EnginePriority)
	}
	if c.isForm() {
		if err := checkFormForTransfers(out.body, c.formBoundary()); err != nil {
			return out, err
		}
	}
	var err error
	out.body, err = kvtransfer.StripFields(out.body)
	return out, apierror.FromFilter(err)
}

// checkFormForTransfers refuses a form that may have transfer fields. vLLM reads the form field
// vllm_xargs as JSON.
func checkFormForTransfers(body []byte, boundary string) error {
	spans, allowed := formFields(body, boundary, "vllm_xargs")
	for _, span := range spans {
		allowed = allowed && !kvtransfer.HasFields(body[span[0]:span[1]])
	}
	if allowed {
		return nil
	}
	return apierror.Forbidden("field_not_allowed",
		"The form has transfer parameters in vllm_xargs, or a part that engines may read in another way. Leave it out.", "vllm_xargs")
}
