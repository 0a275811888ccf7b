package proxy

import (
	"kvca/proxy/bodyfilter"
	"kvca/proxy/internal/apierror"
	"kvca/state/cbr"
)

// lacksModel reports whether an error of parse says that the body names no model.
func lacksModel(err error) bool {
	fault, ok := err.(*cbr.Error)
	return ok && fault.Code == cbr.CodeMissingModel
}

// parseWithDefaultModel writes the fleet's default model into a body without a model, and parses it again.
// It returns missing if the fleet has no default, or if the body has a model that is no name.
func (r *routing) parseWithDefaultModel(missing error) (cbr.Request, error) {
	model := r.models.pool.DefaultModel()
	if model == "" {
		return cbr.Request{}, missing
	}
	if given, _ := bodyfilter.Find(r.body.data, "model"); len(given) > 0 { // the parser has accepted the syntax
		return cbr.Request{}, missing
	}
	if err := r.addModel(model); err != nil {
		return cbr.Request{}, err
	}
	return r.parse()
}

func (r *routing) addModel(model string) error {
	if err := r.body.bookCopies(len(r.body.data)); err != nil {
		return err
	}
	defer r.body.releaseCopies()
	rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: "model", Value: model}}}
	body, _, err := rules.Apply(r.body.data)
	if err != nil {
		return apierror.FromFilter(err)
	}
	return r.body.replace(body)
}
