package prompt

import (
	"encoding/json"
	"strings"

	"kvca/proxy/internal/headers"
)

// userHeaders name the end user behind a front end's key. The first one that is set counts. LiteLLM's end user is the one
// that its own client has named, and its user is the owner of that client's key.
var userHeaders = []string{"X-Openwebui-User-Id", "X-Litellm-User_api_key_end_user_id", "X-Litellm-User_api_key_user_id"}

// identifyUser notes the request's end user and service tier. It must run before headers with underscores are dropped.
func (r *reader) identifyUser() {
	caller := &r.Call.Caller
	caller.IsFlex = r.Parsed.Flex && r.Call.Env.Waiting.LimitsRoom()
	name := headers.First(r.client.Request.Header, userHeaders...)
	if name == "" && r.Parsed.User != "" {
		name = withoutSession(r.Parsed.User)
	}
	if name != "" {
		r.Call.Record.User = name
		caller.UserKey = keyHasher(r.client.Config.Key).with([]byte(name)).K0
	}
}

// withoutSession makes one user of all sessions of a Claude Code, whose user_id also names the session: as a JSON object,
// or in earlier versions as a suffix.
func withoutSession(name string) string {
	var id struct {
		Device string `json:"device_id"`
	}
	if strings.HasPrefix(name, "{") && json.Unmarshal([]byte(name), &id) == nil && id.Device != "" {
		return id.Device
	}
	if user, _, _ := strings.Cut(name, "_session_"); strings.Contains(user, "_account_") {
		return user
	}
	return name
}
