package prompt

import (
	"net/http"
	"net/url"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/state/cbr"
)

// identifySocket finds a WebSocket's model in its query. The gateway does not read its messages.
func (r *reader) identifySocket() error {
	// Only the first prompt is checked: the Upgrade header is removed before a fallback reads the request again.
	if r.ParsedAt.IsZero() && !websocket.IsRequested(r.client.Request) {
		if r.client.Request.ProtoMajor == 1 { // in later versions the header is a fault
			r.client.Header["Upgrade"], r.client.Header["Connection"] = []string{"websocket"}, []string{"Upgrade"}
		}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "upgrade_required", Message: "The path " + r.client.Endpoint.Path + " is for WebSockets: connect by HTTP/1.1 with Upgrade: websocket."}
	}
	query, err := url.ParseQuery(r.client.Request.URL.RawQuery)
	if err != nil {
		return apierror.BadRequest("invalid_query", "The query string is ambiguous or malformed: "+err.Error()+".", "")
	}
	names := query["model"]
	if len(names) > 1 {
		return apierror.BadRequest("ambiguous_model", "The address names its model more than once: send one \"model\".", "model")
	}
	name := strings.Join(names, "")
	if name == "" {
		return r.identifyWithoutModel(cbr.Request{}, 0)
	}
	model, _, err := r.models.resolveModel(name)
	if err != nil {
		return err
	}
	r.setModel(cbr.Request{Model: model, ClientModel: name}, 0)
	if name != model {
		r.rewrittenTarget = r.client.Request.URL.EscapedPath() + "?" + websocket.WithModel(r.client.Request.URL.RawQuery, model)
	}
	return nil
}

// KeyStillValid reports whether the key of an open WebSocket is still valid for its model.
func (p *Prompt) KeyStillValid() bool {
	t, err := p.Call.Env.CurrentTenants().FindAgain(p.Call.Caller.Keys)
	return err == nil && t.Name == p.Call.Caller.Name() && p.Call.Env.Allows(t, p.Parsed.Model)
}
