package local

import (
	"net/http"

	"kvca/proxy/internal/apierror"
	"kvca/proxy/internal/intake"
	"kvca/proxy/internal/prompt"
)

// finishSession frees the places of the caller's session of that name, on every model. An unknown session is
// no error: its place may have expired.
func (h *handler) finishSession() (*intake.Reply, error) {
	name := h.call.Client.Request.URL.Query().Get("session_id")
	if name == "" {
		return nil, &apierror.Error{
			Status: http.StatusBadRequest, Code: "missing_session_id",
			Message: "The request names no session. Send POST /finish_session?session_id=NAME, with the name from the session's X-Session-Id.",
		}
	}
	freed := false
	for _, model := range h.call.Env.Pool.Models() {
		freed = h.call.Env.Router.FinishSession(prompt.SessionKey(h.call, model, name)) || freed
	}
	return h.call.Client.ReplyJSON(struct {
		SessionID string `json:"session_id"`
		Freed     bool   `json:"freed"`
	}{name, freed})
}
