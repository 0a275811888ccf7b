package proxy

import (
	"mime"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/form"
	"kvca/state/cbr"
)

// formShare is how many bytes of a form count as one byte of a prompt: a minute of
// speech is a megabyte or two, and some 3,000 tokens.
const formShare = 128

// formBoundary returns the boundary of a multipart form, or "" for another body.
func (c *client) formBoundary() string {
	kind, params, err := mime.ParseMediaType(c.r.Header.Get("Content-Type"))
	if err != nil || kind != "multipart/form-data" {
		return ""
	}
	return params["boundary"]
}

// isForm reports whether the body is a multipart form at an endpoint that takes forms. Elsewhere an
// engine may parse it as JSON, so the gateway does too.
func (c *client) isForm() bool {
	return (c.endpoint.form || c.endpoint.custom) && c.formBoundary() != ""
}

// identifyForm takes the request's model from the form field "model".
func (r *routing) identifyForm(boundary string) error {
	spans, clear := form.Fields(r.body.data, boundary, "model")
	switch {
	case !clear && r.models.caller.hasModelList():
		return apierror.BadRequest("invalid_form", "The form has a part that engines may parse differently: give each one header line Content-Disposition: form-data; name=\"NAME\", and end the form with its boundary.", "")
	case len(spans) == 0:
		return r.identifyWithoutModel()
	case len(spans) > 1:
		return apierror.BadRequest("invalid_form", "The form has more than one field \"model\": send one.", "model")
	}
	name := string(r.body.data[spans[0][0]:spans[0][1]])
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model, ClientModel: name, ModelSpan: spans[0]}, len(r.body.data)/formShare)
	if name != model {
		r.spliceModel([]byte(model))
	}
	return nil
}
