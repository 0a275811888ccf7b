package prompt

import (
	"net/http"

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
	name, err := r.modelInQuery()
	if err != nil {
		return err
	}
	if name == "" {
		return r.useOnlyModel(cbr.Request{}, 0)
	}
	return r.useQueryModel(name, cbr.Request{}, 0)
}

// KeyStillValid reports whether the key of an open WebSocket is still valid for its model.
func (p *Prompt) KeyStillValid() bool {
	t, err := p.Call.Env.CurrentTenants().FindAgain(p.Call.Caller.Keys)
	return err == nil && t.Name == p.Call.Caller.Name() && p.Call.Env.Allows(t, p.Parsed.Model)
}
