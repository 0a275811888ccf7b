package prompt

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/dchest/siphash"

	"kvca/internal/headers"
	"kvca/proxy/request/apierror"
	"kvca/proxy/request/intake"
	"kvca/proxy/request/preamble"
	"kvca/proxy/request/stored"
	"kvca/proxy/request/waiting"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/router/query"
	"kvca/state/cbr"
	"kvca/state/chain"
	"kvca/state/session"
)

// parentHeaders are the headers by which a subagent specifies its parent's session. The first one
// that is set counts.
var parentHeaders = []string{"X-Codex-Parent-Thread-Id", "X-Opencode-Parent-Session-Id", "X-Parent-Session-Id"}

const (
	// subagentHeader identifies a subagent of Claude Code, which sends its parent's session id.
	subagentHeader = "X-Claude-Code-Agent-Id"
	// openingSample is how many bytes at each end of the first message identify a conversation.
	openingSample = 256
)

// keyHasher derives the keys of sessions. It starts from the cluster's secret, the tenant and the
// model, so no client can refer to another tenant's session.
type keyHasher chain.Key

func (h keyHasher) with(name []byte) keyHasher {
	return keyHasher{K0: siphash.Hash(h.K0, h.K1, name), K1: h.K1}
}

func (h keyHasher) key() session.Key { return session.Key(h.K0) }

func sessionScope(secret chain.Key, tenant, model string) keyHasher {
	return keyHasher(secret).with([]byte(tenant)).with([]byte(model))
}

// identifyConversation sets the request's session, and identifies its conversation by the first
// message.
func (r *reader) identifyConversation() {
	opening := r.parser.outline.Opening
	n := min(len(opening), openingSample)
	scope := sessionScope(r.client.Config.Key, r.models.caller.Name(), r.Parsed.Model)
	if r.conversation = 0; n > 0 {
		r.conversation = scope.with(opening[:n]).with(opening[len(opening)-n:]).K0
	}
	r.scope = scope.K0
	r.hasTools = r.parser.outline.HasTools
	r.Request.Conversation = session.Key(r.conversation)
	r.Request.Session = r.identifySession(scope)
}

// identifyOpaqueSession keeps a named session together at a path that the operator has opened.
// Nothing is known about its bodies, so each request is taken to continue the one before.
func (r *reader) identifyOpaqueSession() {
	q := &r.Request
	if !r.client.Endpoint.Custom || q.Work == query.WorkNone || r.sessionName() == "" {
		return
	}
	q.Session = r.identifyNamedSession(sessionScope(r.client.Config.Key, r.models.caller.Name(), r.Parsed.Model), r.sessionName())
	q.Session.Opaque = true
	q.Phase = cbr.FollowUp
}

// identifySession finds the session by the name that the client gives it. A long conversation
// without a name is identified by its beginning.
func (r *reader) identifySession(scope keyHasher) query.Session {
	outline, q := &r.parser.outline, &r.Request
	name := r.sessionName()
	if name == "" {
		opening := len(outline.Opening)
		for _, part := range outline.Head {
			opening += len(part.Encoded)
		}
		key := router.UnnamedSessionKey(q.Conversation, q.Chain, opening, r.blockSize)
		return query.Session{Key: key, Agent: key != 0 && outline.HasTools}
	}
	return r.identifyNamedSession(scope, name)
}

func (r *reader) identifyNamedSession(scope keyHasher, name string) query.Session {
	header := r.client.Request.Header
	named := scope.with([]byte(name))
	s := query.Session{Key: named.key(), Agent: true}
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
	// This is Claude Code's session. Other clients identify a person here.
	case bytes.Contains(o.UserID, []byte("session")):
		return o.UserID
	}
	return o.CacheKey
}

// SessionKey returns the router's key of the caller's session with that name on a model.
func SessionKey(c *intake.Call, model, name string) session.Key {
	return sessionScope(c.Config.Key, c.Caller.Name(), model).with([]byte(name)).key()
}

// identifySide sets the request's SideKey. A subagent stays with its parent. A dry run changes no
// state.
func (r *reader) identifySide() {
	cfg, s := r.client.Config, r.Request.Session
	// Hashing would be useless, unless a share is set while the request waits.
	if len(cfg.GroupShares) == 0 {
		r.SideKey = waiting.SideKey{Hash: rand.Uint64(), OfOneTurn: true}
		return
	}
	scope := sessionScope(cfg.Key, r.models.caller.Name(), r.Parsed.Model)
	switch {
	case s.Key != 0 && r.sessionName() != "":
		r.SideKey = waiting.SideKey{Hash: uint64(cmp.Or(s.Parent, s.Key))}
	case r.parser != nil && len(r.parser.outline.Ends) > 0:
		r.SideKey = waiting.SideKey{Hash: r.conversationKey(scope)}
	case len(r.body.Data) > 0:
		r.SideKey = waiting.SideKey{Hash: scope.with(r.body.Data).K0, OfOneTurn: true}
	default:
		r.SideKey = waiting.SideKey{Hash: scope.with([]byte(r.client.ID)).K0, OfOneTurn: true}
	}
}

// conversationKey distinguishes a conversation without a name from others, by its messages.
func (r *reader) conversationKey(scope keyHasher) uint64 {
	o := &r.parser.outline
	c := preamble.Conversation{K0: scope.K0, K1: scope.K1, Messages: o.Messages, Ends: o.Ends, LastUser: o.LastUser}
	if r.Call.DryRun || len(r.Backends) == 0 {
		return preamble.Key(&c, preambleNotes{router: r.Call.Env.Router})
	}
	return r.service.preambles.Key(&c, preambleNotes{r.Call.Env.Router, r.Backends[0]})
}

// preambleNotes keeps preamble.Notes among the sessions, each of which has a backend.
type preambleNotes struct {
	router  *router.Router
	backend *fleet.Backend
}

func (n preambleNotes) Put(key uint64) { n.router.PutNote(key, n.backend) }

func (n preambleNotes) Find(key uint64) (time.Duration, bool) {
	return n.router.FindNote(key)
}

// pinStoredResponse restricts a request that refers to a stored response to the backend that has
// it.
func (r *reader) pinStoredResponse() error {
	inPath := r.client.Endpoint.HasResponseID
	signed, param := r.Parsed.PreviousResponseID, "previous_response_id"
	if inPath {
		signed, _ = r.client.SignedResponsePath()
		param = "response_id"
	}
	if signed == "" {
		return nil
	}
	id, signers := stored.Unsigned(signed), r.findSigners(signed)
	if len(signers) > 0 {
		r.Backends = signers
	} else if r.Call.OwnsResponses() && !r.ownsResponse(id) {
		return stored.NotFound(signed, param)
	}
	b, err := r.Call.Env.Responses.Find(r.client.Request.Context(), stored.Query{
		ID: id, Tenant: r.Call.Caller.Name(), Among: r.Backends, Header: r.client.SearchHeader(),
		BeforeSearch: func() error { return r.checkLimits(false) },
	})
	switch {
	case err != nil:
		return err
	case b == nil && inPath:
		return stored.NotFound(signed, param)
	case b == nil:
		return nil // an engine rejects it with its own message
	case b.Standing() == fleet.Unhealthy, b.Standing() == fleet.Starting:
		return stored.Unavailable(id)
	}
	r.Backends, r.Request.Pin = []*fleet.Backend{b}, b
	r.Request.PreviousResponse = ResponseKey(r.Call.Config.Key, id)
	return nil
}

// findSigners returns the providers whose key proves that a signed id belongs to the caller's
// tenant.
func (r *reader) findSigners(signed string) (signers []*fleet.Backend) {
	id := stored.Unsigned(signed)
	if id == signed {
		return nil
	}
	hasSigned := func(secret string) bool {
		return hmac.Equal([]byte(signed), []byte(stored.Sign(id, r.Call.Caller.Name(), r.Call.SigningSecret(secret))))
	}
	for _, facts := range r.Backends {
		if b := r.models.pool.Of(facts); b != nil && b.IsProvider() && slices.ContainsFunc(b.Secrets(), hasSigned) {
			signers = append(signers, facts)
		}
	}
	return signers
}

// ownsResponse reports whether the caller's tenant has made a stored response, through any node.
func (p *Prompt) ownsResponse(id string) bool {
	c := p.Call
	if c.Env.Responses.Owns(c.Config.Key, c.Caller.Name(), id) {
		return true
	}
	_, isShared := c.Env.Router.FindNote(p.ownerNote(id))
	return isShared
}

// ShareOwner tells the other nodes that the caller's tenant has made a response at b, unless the id
// itself shows that. A provider chooses its own ids.
func (p *Prompt) ShareOwner(id string, b *fleet.Backend) {
	if p.Call.Caller.Tenant != nil && !p.ownsResponse(id) {
		p.Call.Env.Router.PutNote(p.ownerNote(id), b)
	}
}

func (p *Prompt) ownerNote(id string) uint64 {
	return keyHasher(p.Call.Config.Key).with([]byte("owner")).with([]byte(p.Call.Caller.Name())).with([]byte(id)).K0
}

// ResponseKey is the key under which the router remembers the rank of a stored response.
func ResponseKey(secret chain.Key, id string) session.Key {
	return keyHasher(secret).with([]byte(id)).key()
}

// userHeaders identify the end user behind a front end's key. The first one that is set counts.
// LiteLLM's end user is the one that its own client has specified, and its user is the owner of
// that client's key.
var userHeaders = []string{"X-Openwebui-User-Id", "X-Litellm-User_api_key_end_user_id", "X-Litellm-User_api_key_user_id"}

// identifyUser notes the request's end user and service tier. It must run before headers with
// underscores are dropped.
func (r *reader) identifyUser() {
	caller := &r.Call.Caller
	caller.IsFlex = r.Parsed.Flex && r.Call.Env.Waiting.MayOrder()
	name := headers.First(r.client.Request.Header, userHeaders...)
	if name == "" && r.Parsed.User != "" {
		name = withoutSession(r.Parsed.User)
	}
	if name != "" {
		r.Call.Record.User = cmp.Or(caller.PersonName, name)
		caller.UserKey = keyHasher(r.client.Config.Key).with([]byte(name)).K0
	}
}

// withoutSession treats all sessions of one Claude Code as one user. Its user_id also has the
// session: as a JSON object, or in earlier versions as a suffix.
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

// identifyAdapter makes the engines that list the adapter of SGLang's lora_path the candidates. In
// a batch, the adapter with the fewest engines decides. An unknown one is left for the engine to
// reject.
func (r *reader) identifyAdapter() {
	values, _ := r.body.Find("lora_path") // the body has been parsed
	if len(values) == 0 {
		return
	}
	names, _ := adapterNames(values[len(values)-1])
	r.hasLoRAPath = len(names) > 0
	pool, base := r.models.pool, r.Parsed.Model
	holders := func(name string) []*fleet.Backend {
		list, _ := pool.Model(adapterModel(base, name))
		return list
	}
	if i := slices.IndexFunc(names, func(name string) bool { return len(holders(name)) == 0 }); i >= 0 {
		pool.SearchModel(names[i], func() bool { return len(holders(names[i])) > 0 })
	}
	for _, name := range names {
		if list := holders(name); len(list) > 0 && len(list) <= len(r.Backends) {
			r.Request.Model, r.Backends = adapterModel(base, name), list
		}
	}
}

// checkAdapterApplies rejects a request whose adapter all its backends would ignore.
func (r *reader) checkAdapterApplies() error {
	r.modelIsAdapter = r.models.pool.Adapter(r.Parsed.Model) != ""
	if n := len(r.IgnoringAdapter(r.Backends)); n == 0 || n < len(r.Backends) {
		return nil
	}
	if asked := r.FallbackFor(); asked != "" { // the client's own model may serve it later
		down, _ := r.models.pool.Model(asked)
		return NoBackend(down)
	}
	return apierror.BadRequest("adapter_ignored", "At "+r.client.Endpoint.Path+" this model's engines would ignore the adapter, and respond with the base model. "+
		`Specify the adapter as the model at /v1/chat/completions, or in "lora_path" at SGLang's /generate.`, "model")
}

// adapterModel is the name under which SGLang's adapter of a base model is served.
func adapterModel(base, adapter string) string { return base + ":" + adapter }

// adapterNames reads a field that holds a name, a list of names, or null.
func adapterNames(value []byte) (names []string, ok bool) {
	names = make([]string, 1)
	if json.Unmarshal(value, &names[0]) != nil && json.Unmarshal(value, &names) != nil {
		return nil, false
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" }), true
}
