package prompt

import (
	"bytes"

	"github.com/dchest/siphash"

	"kvca/proxy/internal/headers"
	"kvca/proxy/internal/intake"
	"kvca/router"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/session"
)

// parentHeaders are the headers by which a subagent names its parent's session. The first one that is set counts.
var parentHeaders = []string{"X-Codex-Parent-Thread-Id", "X-Opencode-Parent-Session-Id", "X-Parent-Session-Id"}

const (
	// subagentHeader names a subagent of Claude Code, which sends its parent's session id.
	subagentHeader = "X-Claude-Code-Agent-Id"
	// openingSample is how many bytes at each end of the first message name a conversation.
	openingSample = 256
)

// keyHasher derives the keys of sessions. It starts from the cluster's secret, the tenant and the
// model, so no client can name another tenant's session.
type keyHasher chain.Key

func (h keyHasher) with(name []byte) keyHasher {
	return keyHasher{K0: siphash.Hash(h.K0, h.K1, name), K1: h.K1}
}

func (h keyHasher) key() session.Key { return session.Key(h.K0) }

func sessionScope(secret chain.Key, tenant, model string) keyHasher {
	return keyHasher(secret).with([]byte(tenant)).with([]byte(model))
}

// identifyConversation sets the request's session, and names its conversation by the first message.
func (r *reader) identifyConversation() {
	opening := r.parser.outline.Opening
	n := min(len(opening), openingSample)
	scope := sessionScope(r.client.Config.Key, r.models.caller.Name(), r.Parsed.Model)
	if r.conversation = 0; n > 0 {
		r.conversation = scope.with(opening[:n]).with(opening[len(opening)-n:]).K0
	}
	r.hasTools = r.parser.outline.HasTools
	r.Request.Conversation = session.Key(r.conversation)
	r.Request.Session = r.identifySession(scope)
}

// identifyOpaqueSession keeps a named session together at a path that the operator has opened. Nothing is known of its bodies, so each
// request is taken to continue the one before.
func (r *reader) identifyOpaqueSession() {
	q := &r.Request
	if !r.client.Endpoint.Custom || q.Work == router.WorkNone || r.sessionName() == "" {
		return
	}
	q.Session = r.identifyNamedSession(sessionScope(r.client.Config.Key, r.models.caller.Name(), r.Parsed.Model), r.sessionName())
	q.Session.Opaque = true
	q.Phase = cbr.FollowUp
}

// identifySession finds the session by the name that the client gives it. A long conversation
// without a name is known by its beginning.
func (r *reader) identifySession(scope keyHasher) router.Session {
	outline, q := &r.parser.outline, &r.Request
	name := r.sessionName()
	if name == "" {
		opening := len(outline.Opening)
		for _, part := range outline.Head {
			opening += len(part.Encoded)
		}
		key := router.UnnamedSessionKey(q.Conversation, q.Chain, opening, r.blockSize)
		return router.Session{Key: key, Agent: key != 0 && outline.HasTools}
	}
	return r.identifyNamedSession(scope, name)
}

func (r *reader) identifyNamedSession(scope keyHasher, name string) router.Session {
	header := r.client.Request.Header
	named := scope.with([]byte(name))
	s := router.Session{Key: named.key(), Agent: true}
	if subagent := headers.First(header, subagentHeader); subagent != "" {
		s.Key, s.Parent = named.with([]byte(subagent)).key(), s.Key
	} else if parent := headers.First(header, parentHeaders...); parent != "" {
		s.Parent = scope.with([]byte(parent)).key()
	}
	return s
}

// sessionName is the name that the client gives its session, "" for none.
func (r *reader) sessionName() string {
	name := headers.First(r.client.Request.Header, r.client.Config.KnownSessionHeaders...)
	if name == "" && r.parser != nil {
		return string(sessionField(&r.parser.outline))
	}
	return name
}

// sessionField is the session's name in the body, which survives proxies that drop headers.
func sessionField(o *cbr.Outline) []byte {
	switch {
	case len(o.SessionID) > 0:
		return o.SessionID
	case bytes.Contains(o.UserID, []byte("session")): // Claude Code's; others name a person
		return o.UserID
	}
	return o.CacheKey
}

// SessionKey returns the router's key of the caller's session with that name on a model.
func SessionKey(c *intake.Call, model, name string) session.Key {
	return sessionScope(c.Config.Key, c.Caller.Name(), model).with([]byte(name)).key()
}
