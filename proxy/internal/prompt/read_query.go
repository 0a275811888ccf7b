package prompt

import (
	"net/url"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/state/cbr"
)

// identifyWithoutModel handles a request whose body names no model. Its query may, as in GET /props?model=NAME. work is as for setModel.
func (r *reader) identifyWithoutModel(parsed cbr.Request, work int) error {
	if r.client.Request.URL.Query().Get("model") == "" {
		return r.useOnlyModel(parsed, work)
	}
	name, err := r.modelInQuery()
	if err == nil {
		err = r.useQueryModel(name, parsed, work)
	}
	// With one model, the parameter may mean something else to its engines.
	if err != nil && !r.models.caller.HasModelList() && r.useOnlyModel(parsed, work) == nil {
		return nil
	}
	return err
}

// useOnlyModel handles a request that names no model. work is as for setModel.
func (r *reader) useOnlyModel(parsed cbr.Request, work int) error {
	model, err := r.models.onlyModel()
	if err == nil {
		parsed.Model = model
		r.setModel(parsed, work)
	}
	return err
}

// modelInQuery returns the parameter "model", or "". It refuses a query that engines may read otherwise.
func (r *reader) modelInQuery() (string, error) {
	query, err := url.ParseQuery(r.client.Request.URL.RawQuery)
	if err != nil {
		return "", apierror.BadRequest("invalid_query", "The query string is ambiguous or malformed: "+err.Error()+".", "")
	}
	names := query["model"]
	if len(names) > 1 {
		return "", apierror.BadRequest("ambiguous_model", "The address names its model more than once: send one \"model\".", "model")
	}
	return query.Get("model"), nil
}

// useQueryModel resolves the query's model. Engines get the real name of an alias or a fallback.
func (r *reader) useQueryModel(name string, parsed cbr.Request, work int) error {
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	parsed.Model = model
	parsed.ClientModel = name
	r.setModel(parsed, work)
	if name != model {
		r.rewrittenTarget = r.client.Request.URL.EscapedPath() + "?" + websocket.WithModel(r.client.Request.URL.RawQuery, model)
	}
	return nil
}
