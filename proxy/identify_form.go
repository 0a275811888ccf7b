package proxy

import (
	"mime"
	"strings"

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

// describeForm returns what a form asks for, and its prefill work in bytes.
func describeForm(body []byte, boundary string) (parsed cbr.Request, work int) {
	parsed.Media = true
	rest := len(body)
	form.Each(body, boundary, func(name string, start, end int) {
		switch name {
		case "stream":
			parsed.Stream = end-start == len("true") && strings.EqualFold(string(body[start:end]), "true")
		case "image", "image[]", "mask":
			rest -= end - start
			work += cbr.ImageBytes
		}
	})
	return parsed, work + rest/formShare
}

// describeRawBody is describeForm for a body that is neither a form nor JSON. It may be one medium.
func (r *routing) describeRawBody() (parsed cbr.Request, work int) {
	size := len(r.body.data)
	family, _, _ := strings.Cut(strings.ToLower(r.client.r.Header.Get("Content-Type")), "/")
	switch family {
	case "image":
		return cbr.Request{Media: true}, cbr.ImageBytes
	case "audio", "video":
		return cbr.Request{Media: true}, size / formShare
	}
	return cbr.Request{}, size
}

// identifyForm takes the request's model from the form field "model".
func (r *routing) identifyForm(boundary string) error {
	spans, clear := form.Fields(r.body.data, boundary, "model")
	parsed, work := describeForm(r.body.data, boundary)
	switch {
	case !clear && r.models.caller.hasModelList():
		return apierror.BadRequest("invalid_form", "The form has a part that engines may parse differently: give each one header line Content-Disposition: form-data; name=\"NAME\", and end the form with its boundary.", "")
	case len(spans) == 0:
		return r.identifyWithoutModel(parsed, work)
	case len(spans) > 1:
		return apierror.BadRequest("invalid_form", "The form has more than one field \"model\": send one.", "model")
	}
	name := string(r.body.data[spans[0][0]:spans[0][1]])
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	parsed.Model, parsed.ClientModel, parsed.ModelSpan = model, name, spans[0]
	r.setModel(parsed, work)
	if name != model {
		return r.body.replaceModel(parsed.ModelSpan, []byte(model))
	}
	return nil
}
