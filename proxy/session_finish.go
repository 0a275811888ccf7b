package proxy

import (
	"net/http"

	"kvca/proxy/internal/apierror"
)

// finishSession is the route by which clients of vllm-router say that a session has ended.
var finishSession = &endpoint{path: "/finish_session", methods: post, yieldsToPath: true, local: (*admission).finishSession}

// finishSession frees the places of the caller's session of that name, on every model. An unknown session is
// no error: its place may have expired.
func (x *admission) finishSession() (*localReply, error) {
	name := x.client.r.URL.Query().Get("session_id")
	if name == "" {
		return nil, &apierror.Error{
			Status: http.StatusBadRequest, Code: "missing_session_id",
			Message: "The request names no session. Send POST /finish_session?session_id=NAME, with the name from the session's X-Session-Id.",
		}
	}
	freed := false
	for _, model := range x.p.pool.Models() {
		key := sessionScope(x.cfg.Key, x.caller.name(), model).with([]byte(name)).key()
		freed = x.p.router.FinishSession(key) || freed
	}
	return x.client.replyJSON(struct {
		SessionID string `json:"session_id"`
		Freed     bool   `json:"freed"`
	}{name, freed})
}
