package prompt

import (
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/form"
	"kvca/state/cbr"
)

// identifyNonJSON handles a request whose body is empty or not JSON.
func (r *reader) identifyNonJSON() error {
	if r.client.IsForm() {
		return r.identifyForm(r.client.FormBoundary())
	}
	if r.models.caller.HasModelList() && len(r.body.Data) > 0 {
		return apierror.Forbidden("model_not_allowed",
			"The request's model can't be read, and this API key is limited to some models. Send JSON, or a form.", "model")
	}
	return r.identifyWithoutModel(r.describeRawBody())
}

// formShare is how many bytes of a form count as one byte of a prompt: a minute of
// speech is a megabyte or two, and some 3,000 tokens.
const formShare = 128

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
func (r *reader) describeRawBody() (parsed cbr.Request, work int) {
	size := len(r.body.Data)
	family, _, _ := strings.Cut(strings.ToLower(r.client.Request.Header.Get("Content-Type")), "/")
	switch family {
	case "image":
		return cbr.Request{Media: true}, cbr.ImageBytes
	case "audio", "video":
		return cbr.Request{Media: true}, size / formShare
	}
	return cbr.Request{}, size
}

// identifyForm takes the request's model from the form field "model".
func (r *reader) identifyForm(boundary string) error {
	spans, clear := form.Fields(r.body.Data, boundary, "model")
	parsed, work := describeForm(r.body.Data, boundary)
	switch {
	case !clear && r.models.caller.HasModelList():
		return apierror.BadRequest("invalid_form", "The form has a part that engines may parse differently: give each one header line Content-Disposition: form-data; name=\"NAME\", and end the form with its boundary.", "")
	case len(spans) == 0:
		return r.identifyWithoutModel(parsed, work)
	case len(spans) > 1:
		return apierror.BadRequest("invalid_form", "The form has more than one field \"model\": send one.", "model")
	}
	name := string(r.body.Data[spans[0][0]:spans[0][1]])
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	parsed.Model, parsed.ClientModel, parsed.ModelSpan = model, name, spans[0]
	r.setModel(parsed, work)
	if name != model {
		return r.body.ReplaceModel(parsed.ModelSpan, []byte(model))
	}
	return nil
}
