package proxy

import (
	"net/http"
	"net/url"
	"strings"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/websocket"
	"kvca/state/cbr"
)

// identifySocket finds a WebSocket's model in its query. The gateway does not read its messages.
func (r *promptReader) identifySocket() error {
	// Only the first prompt is checked: the Upgrade header is removed before a fallback reads the request again.
	if r.parsedAt.IsZero() && !websocket.IsRequested(r.client.r) {
		if r.client.r.ProtoMajor == 1 { // in later versions the header is a fault
			r.client.header["Upgrade"], r.client.header["Connection"] = []string{"websocket"}, []string{"Upgrade"}
		}
		return &apierror.Error{Status: http.StatusUpgradeRequired, Code: "upgrade_required", Message: "The path " + r.client.endpoint.path + " is for WebSockets: connect by HTTP/1.1 with Upgrade: websocket."}
	}
	query, err := url.ParseQuery(r.client.r.URL.RawQuery)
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
		r.rewrittenTarget = r.client.r.URL.EscapedPath() + "?" + websocket.WithModel(r.client.r.URL.RawQuery, model)
	}
	return nil
}

// keyStillValid reports whether the key of an open WebSocket is still valid for its model.
func (p *modelPrompt) keyStillValid() bool {
	t, err := p.call.env.Tenants.FindAgain(p.call.caller.keys)
	return err == nil && t.Name == p.call.caller.name() && p.call.env.allows(t, p.parsed.Model)
}
