package proxy

import (
	"net/http"

	"kvca/proxy/internal/apierror"
)

// finishSession frees the places of the caller's session of that name, on every model. An unknown session is
// no error: its place may have expired.
func (h *localHandler) finishSession() (*localReply, error) {
	name := h.call.client.r.URL.Query().Get("session_id")
	if name == "" {
		return nil, &apierror.Error{
			Status: http.StatusBadRequest, Code: "missing_session_id",
			Message: "The request names no session. Send POST /finish_session?session_id=NAME, with the name from the session's X-Session-Id.",
		}
	}
	freed := false
	for _, model := range h.call.env.Pool.Models() {
		freed = h.call.env.Router.FinishSession(sessionKey(h.call, model, name)) || freed
	}
	return h.call.client.replyJSON(struct {
		SessionID string `json:"session_id"`
		Freed     bool   `json:"freed"`
	}{name, freed})
}
