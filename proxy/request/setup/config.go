package setup

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/group"
	"kvca/proxy/tenant"
	"kvca/router"
	"kvca/router/fleet"
	"kvca/state"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// Fixed are the settings that only a restart changes.
type Fixed struct {
	// Node, Cluster and Version name this node, its cluster and the program, for status and
	// headers.
	Node, Cluster, Version string
	// Key is the chain's hash key. It is secret: with it a client could probe which prompts others
	// have sent.
	Key chain.Key
	// BodyBudget bounds the bytes of all bodies in flight and of their copies. A body is held until
	// its response has begun or failed permanently. Beyond the budget, requests get 503. Default
	// 1 GiB.
	BodyBudget int64
	// PickerExposed says that any host may call the endpoint picker. The picker then picks no
	// backend with an API key, since its response would hold that key.
	PickerExposed bool
}

// Config holds a Proxy's settings, which Reconfigure replaces. Start from DefaultConfig.
type Config struct {
	Fixed
	// MaxBodyBytes bounds one request's body. A limit that is too small rejects long prompts with
	// images. One that is too large lets one client take much of BodyBudget. Default 32 MiB.
	MaxBodyBytes int64
	// UploadIdle is how long a body may pause, and UploadLimit is how long it may take in all.
	// Limits that are too short disconnect clients on poor links. Limits that are too long let slow
	// clients hold connections. Defaults 10 s and 5 min.
	UploadIdle, UploadLimit time.Duration
	// WriteIdle is how long a client may read nothing of the response before it is disconnected.
	// The same limit applies to the backend of a WebSocket. Default 60 s.
	WriteIdle time.Duration
	// StreamKeepalive is how long a streamed request may have no output, at its beginning or
	// between events, before its client is sent empty lines. It is also the interval between those
	// keep-alives. If it exceeds the idle timeout of a load balancer in between, that balancer
	// disconnects clients that wait for a long prefill. 0 sends none. Default 15 s.
	StreamKeepalive time.Duration
	// KeepaliveWaitsForQueue holds the first keep-alive back while a stream waits for a slot, if
	// that wait ends within 50 s of its arrival. The queue's rejection then has the status 429,
	// which SDKs retry. "--stream-keepalive auto" sets it.
	KeepaliveWaitsForQueue bool
	// StreamIdle is the longest pause of a response after its first output. A limit that is too
	// short disconnects engines that hold back a long tool call, or preempt a request. 0 is no
	// limit. Default 10 min.
	StreamIdle time.Duration
	// FirstOutputTimeout is how long a stream may take from its headers to its first output before
	// the request is retried elsewhere. Any limit cuts off the longest prompts first. Default 0:
	// none.
	FirstOutputTimeout time.Duration
	// PickerFallbacks is how many further addresses Pick lists for the data plane's retries.
	// Default 0.
	PickerFallbacks int
	// Attempts is how many backends a request may be tried on. Default 3.
	Attempts int
	// KVLease is how long vLLM's prefill engines keep a prompt's blocks, their kv_lease_duration. A
	// disaggregated request must reach its decode engine within two thirds of it. If it is too
	// short, long prompts are computed twice. If it is longer than the engines' lease, it risks
	// wrong responses. Default 30 s.
	KVLease time.Duration
	// ShareResponses says whether tenants may use responses that other tenants have stored, if they
	// know the ids.
	ShareResponses bool
	// Aliases maps a name that clients use to the model's real name, which the backend gets.
	Aliases map[string]string
	// Rules are the lists of what stays out of the CBR, per model, where they differ from the
	// built-in list. The rules under "" apply to all models without their own.
	Rules map[string]*cbr.Rules
	// Fallbacks lists, by a model's real name, the models that serve in its place while none of its
	// backends can, in order of preference. Their responses say so in X-KVCA-Model.
	Fallbacks map[string][]string
	// Overflows are the models whose fallbacks also take the requests that the queue would reject.
	Overflows []string
	// SameVocabulary lists, for a model's own name, the models in which its token ids mean the
	// same. It holds in both directions. A request with token ids falls back only to those.
	SameVocabulary map[string][]string
	// GroupShares gives the backends of a group, by its name, a percentage of each model's
	// conversations, whatever the load. The other backends get the rest. They add up to 100 at
	// most. Nodes with different shares send some conversations back and forth.
	GroupShares map[string]float64
	// SessionHeaders are further headers that identify a request's session, such as a chat page's.
	// The first one that is set counts, before the headers of the known agents. A header that
	// identifies a person makes a single session of all their chats.
	SessionHeaders []string
	// AllowedOrigins are the origins whose pages may use the API from a browser, such as
	// https://chat.example.com, or * for all. On loopback, this host's pages are always allowed.
	// Without keys, no other pages are.
	AllowedOrigins []string
	// MaxSockets is how many WebSockets may be open or opening. Each holds two connections and
	// 64 KiB. Default 1024.
	MaxSockets int
	// SocketIdle is how long a WebSocket may be quiet. A limit that is too short disconnects users
	// who pause. One that is too long keeps clients whose network is gone. Default 10 min.
	SocketIdle time.Duration
	// Paths are further engine paths that are passed through: see CheckPath.
	Paths []string
	// PathPrefixes may come before any path of the client API, and are not sent to backends: /llm
	// serves /llm/v1/models. A last segment * stands for any one name.
	PathPrefixes []string
	// TrustedProxies may set X-Forwarded-For, -Proto and -Host. From any other client, these
	// headers are replaced.
	TrustedProxies []netip.Prefix
	// TenantHeader is the header in which those proxies may specify a request's tenant, in place of
	// a key. "" for none.
	TenantHeader string
	// UserHeader is the header in which those proxies may specify the person who sends a request.
	// "" for none.
	UserHeader string
	// Steering is what is done with fields that steer engines.
	Steering bodyfilter.Steering
	// ShareCaches gives no cache salt to the tenants that have none in the keys file.
	ShareCaches bool
	// DropSystemLines are the beginnings of lines that are removed from system texts.
	DropSystemLines []string
	// MaxActive is how many requests a backend of weight 1 may have at the same time. Requests for
	// which no backend has such a slot free wait in Queue. With 0, no request waits. A value below
	// what an engine runs at once wastes capacity. A much higher value lets a flood queue up in the
	// engine, which knows no tenants. fleet.AutoMaxActive uses each engine's memory, prefill and
	// slots in place of a number.
	MaxActive int
	// IsFair makes a MaxActive of 0 act as fleet.AutoMaxActive while some users slow down more
	// important or much lighter ones. That queue rejects no request. It needs Proxy.RunFairness,
	// and is the default of `kvca serve`.
	IsFair bool
	// TimePerToken is the goal of requests whose tenant has no tenant.Tenant.TimePerToken, and of
	// those without a tenant. A goal that is too short leaves little capacity for lower priorities.
	// Default 0: the goal follows from the time per token without the lower priorities.
	TimePerToken time.Duration
	// SessionWait is how long a session's turn may be queued while the caches have no capacity for
	// it. It is then served anyway. A wait that is too short lets sessions evict each other. One
	// that is too long outlasts clients' timeouts. Default 0: no turn is queued. At most
	// MaxSessionWait. router.AutoSessionWait, which is the default of `kvca serve`, queues only
	// agents whose clients will wait, and only once they outgrow the caches.
	SessionWait time.Duration
	// ClientTimeout is the default tenant.Tenant.ClientTimeout of requests without one. A timeout
	// that is too long lets router.AutoSessionWait queue turns until their clients fail. Default 0:
	// each request's headers determine it.
	ClientTimeout time.Duration
	// RejectOverLimit gives a request over a concurrency limit 429 at once. Default false: it
	// waits.
	RejectOverLimit bool
	// EnginePriority tells engines each request's priority, 0 or 100 according to its tenant, in
	// the header X-Gateway-Priority.
	EnginePriority bool

	// CutPrompts lets engines truncate long prompts at OpenAI's and Anthropic's APIs too. Without
	// it, a prompt that every backend would truncate gets 400.
	CutPrompts bool
	// KeepStreamOptions keeps the gateway from asking engines for the usage of a stream whose
	// client has not asked for it. The tokens of such streams are then estimated.
	KeepStreamOptions bool
	// DebugHeaders adds X-KVCA-* headers to responses.
	DebugHeaders bool
}

// DefaultConfig is what `kvca serve` starts from.
func DefaultConfig() Config {
	return Config{
		Fixed:        Fixed{Node: "kvca", Cluster: chain.DefaultClusterName, Version: "dev", Key: chain.DeriveKey(chain.DefaultClusterName), BodyBudget: 1 << 30},
		MaxBodyBytes: 32 << 20,
		UploadIdle:   10 * time.Second, UploadLimit: 5 * time.Minute, WriteIdle: time.Minute, StreamKeepalive: 15 * time.Second,
		StreamIdle: 10 * time.Minute, Attempts: 3, KVLease: 30 * time.Second, MaxSockets: 1024, SocketIdle: 10 * time.Minute,
	}
}

// MaxSessionWait bounds Config.SessionWait.
const MaxSessionWait = 24 * time.Hour

// Validate returns all errors at once.
func (c *Config) Validate() error {
	var faults state.Faults
	faults.Want(c.MaxBodyBytes >= 1<<10 && c.MaxBodyBytes <= 1<<38, "max_body_bytes: %d is not between 1 KiB and 256 GiB", c.MaxBodyBytes)
	faults.Want(c.BodyBudget >= c.MaxBodyBytes,
		"body_budget: %d is less than max_body_bytes, %d: no body of that size could pass", c.BodyBudget, c.MaxBodyBytes)
	faults.Want(c.UploadIdle > 0 && c.UploadLimit >= c.UploadIdle,
		"upload_idle %v must be above zero and upload_limit %v not below it", c.UploadIdle, c.UploadLimit)
	faults.Want(c.WriteIdle > 0, "write_idle: %v must be above zero", c.WriteIdle)
	faults.Want(c.StreamKeepalive >= 0, "stream_keepalive: %v must not be negative", c.StreamKeepalive)
	faults.Want(c.StreamIdle >= 0, "stream_idle: %v must not be negative", c.StreamIdle)
	faults.Want(c.FirstOutputTimeout >= 0, "first_output_timeout: %v must not be negative", c.FirstOutputTimeout)
	faults.Want(c.PickerFallbacks >= 0, "picker_fallbacks: %d must not be negative", c.PickerFallbacks)
	faults.Want(c.MaxActive >= fleet.AutoMaxActive, "max_active: %d must not be negative, except for router.AutoMaxActive", c.MaxActive)
	faults.Want(c.SessionWait >= 0 && c.SessionWait <= MaxSessionWait || c.SessionWait == router.AutoSessionWait,
		"session_wait: %v is neither between 0s and %v, nor router.AutoSessionWait", c.SessionWait, MaxSessionWait)
	faults.Want(c.ClientTimeout >= 0, "client_timeout: %v must not be negative", c.ClientTimeout)
	faults.Want(c.TimePerToken >= 0, "time_per_token: %v must not be negative", c.TimePerToken)
	faults.Want(c.KVLease > 0, "kv_lease: %v must be above zero", c.KVLease)
	faults.Want(c.Attempts >= 1, "attempts: %d must be at least 1", c.Attempts)
	for alias, model := range c.Aliases {
		faults.Want(alias != "" && model != "", "alias %q=%q: both names must be there", alias, model)
		if _, again := c.Aliases[model]; again {
			faults.Add("alias %q=%q: %q is an alias itself; name the model", alias, model, model)
		}
	}
	faults.Want(c.MaxSockets >= 0 && c.SocketIdle > 0,
		"max_websockets %d must not be negative and websocket_idle %v must be above zero", c.MaxSockets, c.SocketIdle)
	faults = append(faults, c.fallbackFaults(), c.proxyHeaderFaults(), group.Shares(c.GroupShares).Validate(), c.originFaults())
	for _, prefix := range c.PathPrefixes {
		faults = append(faults, CheckPathPrefix(prefix))
	}
	for _, name := range c.SessionHeaders {
		faults = append(faults, CheckSessionHeader(name))
	}
	for _, path := range c.Paths {
		faults = append(faults, CheckPath(path))
	}
	return errors.Join(faults...)
}

// fallbackFaults returns the errors in Config.Fallbacks.
func (c *Config) fallbackFaults() error {
	var faults state.Faults
	for model, others := range c.Fallbacks {
		if real, alias := c.Aliases[model]; alias || model == "" {
			faults.Add("fallback of %q: want a model's own name, not an alias (of %q)", model, real)
		}
		faults.Want(len(others) != 0, "fallback of %q: has no model", model)
		for i, other := range others {
			_, alias := c.Aliases[other]
			if strings.TrimSpace(other) == "" || other == model || alias || slices.Contains(others[:i], other) {
				faults.Add("fallback of %q: %q is empty, an alias, the model itself, or named twice: want other models' own names", model, other)
			}
		}
	}
	return errors.Join(faults...)
}

// CheckTenantHeader returns an error unless name can be Config.TenantHeader.
func CheckTenantHeader(name string) error { return checkProxyHeader(name, "tenant", "X-Tenant") }

// CheckUserHeader returns an error unless name can be Config.UserHeader.
func CheckUserHeader(name string) error { return checkProxyHeader(name, "user", "X-User") }

func checkProxyHeader(name, subject, example string) error {
	if name != "" && (!httpguts.ValidHeaderFieldName(name) || slices.Contains(tenant.KeyHeaders[:], http.CanonicalHeaderKey(name))) {
		return fmt.Errorf("%q can't name a %s: want the name of a header that carries no API key, such as %s", name, subject, example)
	}
	return nil
}

// proxyHeaderFaults returns the errors in Config.TenantHeader and Config.UserHeader.
func (c *Config) proxyHeaderFaults() error {
	if c.UserHeader != "" && strings.EqualFold(c.UserHeader, c.TenantHeader) {
		return fmt.Errorf("user_header and tenant_header are both %q: want two different headers", c.UserHeader)
	}
	return errors.Join(CheckTenantHeader(c.TenantHeader), CheckUserHeader(c.UserHeader))
}

// originFaults returns the errors in Config.AllowedOrigins.
func (c *Config) originFaults() error {
	var faults []error
	for _, origin := range c.AllowedOrigins {
		if origin == "*" {
			continue
		}
		u, err := url.Parse(origin)
		if err != nil || u.Scheme == "" || u.Host == "" || u.Scheme+"://"+u.Host != origin || strings.ToLower(origin) != origin {
			faults = append(faults, fmt.Errorf("allowed_origin %q: want * or scheme://host[:port] in lower case, such as https://chat.example.com", origin))
		}
	}
	return errors.Join(faults...)
}

// CheckSessionHeader returns an error unless name is allowed in Config.SessionHeaders.
func CheckSessionHeader(name string) error {
	if !httpguts.ValidHeaderFieldName(name) {
		return fmt.Errorf("%q is not a header name: want one such as X-Chat-Id, without a colon or a value", name)
	}
	return nil
}

// agentSessionHeaders are the headers by which the known agents identify their session. The first
// one that is set counts.
var agentSessionHeaders = []string{"X-Claude-Code-Session-Id", "Thread-Id", "Session-Id", "X-Opencode-Session-Id", "X-Session-Id", "X-Session-Affinity", "X-Smg-Routing-Key"}

// ActiveConfig is a configuration that is in effect. A request uses the same one from its first
// header to its last byte, whatever is changed meanwhile.
type ActiveConfig struct {
	Config
	Endpoints           map[string]*Endpoint
	KnownSessionHeaders []string         // the operator's, and then the agents'
	SteeringRules       bodyfilter.Rules // for the clients that Steering restricts
	DigestSecret        []byte           // for the fingerprints of keys
}

// NewActiveConfig adds the tables that follow from a valid configuration.
func NewActiveConfig(cfg Config) *ActiveConfig {
	c := &ActiveConfig{cfg, maps.Clone(endpoints), cfg.allSessionHeaders(), cfg.Steering.Rules(), tenant.DigestSecret(cfg.Key)}
	for _, path := range cfg.Paths {
		if e := c.Endpoints[path]; e == nil && !slices.Contains(reservedPaths, path) || e != nil && e.yields() {
			c.Endpoints[path] = passThrough(path)
		}
	}
	return c
}

// allSessionHeaders returns the operator's session headers and then the known ones, in their
// canonical form.
func (c *Config) allSessionHeaders() (names []string) {
	for _, name := range c.SessionHeaders {
		names = append(names, http.CanonicalHeaderKey(name))
	}
	return append(names, agentSessionHeaders...)
}

// Shares returns the groups' shares of each model's conversations.
func (c *ActiveConfig) Shares() group.Shares { return c.GroupShares }

// HaveSameVocabulary reports whether the operator says that two models' token ids mean the same.
func (c *ActiveConfig) HaveSameVocabulary(a, b string) bool {
	return slices.Contains(c.SameVocabulary[a], b) || slices.Contains(c.SameVocabulary[b], a)
}

// ResolveAlias returns the name by which backends know a model.
func (c *ActiveConfig) ResolveAlias(name string) string { return cmp.Or(c.Aliases[name], name) }
