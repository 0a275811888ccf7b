package backend

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"kvca/internal/credentials"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/kvindex/feed"
	"kvca/state"
)

// Config describes one backend.
type Config struct {
	// ID identifies the backend in status, logs, metrics and decisions, and, with the nodes' names,
	// decides which node owns it. Default: host:port of the URL. It has 1 to 128 letters, digits,
	// and . _ - : @ [ ] %: see state.CheckBackendID. Two backends can't share an ID. An ID that
	// changes with each start of the engine makes the fleet forget what the engine's cache holds.
	ID string `json:"id"`

	// URL is the base that request paths are appended to: http, https or h2c
	// (HTTP/2 without TLS), a host, an optional port and base path. For a provider, it is the base
	// URL that the provider's documentation gives for OpenAI's or Anthropic's SDK.
	URL string `json:"url"`

	// Kind is KindProvider for a hosted API outside the operator's network, or KindEngine. Default:
	// as Backend.IsProvider detects. A provider that is mistaken for an engine gets the clients'
	// headers and addresses. An engine that is mistaken for a provider gets no cache salts.
	Kind string `json:"kind,omitempty"`

	// Weight is the backend's speed relative to the others. Default 1. Load
	// counts for less on a faster backend: 2 draws about twice the work of 1.
	Weight float64 `json:"weight,omitempty"`

	// Models lists the names that the backend serves. Default: its list at /v1/models, read again
	// every five seconds, so that adapters which come and go are followed. A list given here
	// overrides the engine's. An entry that ends in * is a prefix.
	Models []string `json:"models,omitempty"`

	// CacheTokens is the size of the engine's KV cache in tokens. Default 0: as its metrics say,
	// else unknown. If it is too large, evicted blocks count as cached. If it is too small, cached
	// blocks are computed again elsewhere.
	CacheTokens int `json:"cache_tokens,omitempty"`

	// Slots is how many requests the engine runs at once. Default 0: as the engine reports or its
	// load shows, else 1 for Ollama. If it is too high, requests wait there while other engines are
	// idle. If it is too low, requests leave their cache needlessly.
	Slots int `json:"slots,omitempty"`

	// APIKey is sent to the engine as a bearer token in place of whatever the client sent. Default:
	// none, and the client's own header is forwarded.
	APIKey string `json:"-"`

	// APIKeyHeader names a header that carries APIKey exactly as it is, for a proxy in front of
	// the engine: X-Api-Key, or Authorization with a key "Basic ...". Default: a bearer token.
	APIKeyHeader string `json:"-"`

	// AdminKey is sent as a bearer token with control requests, for an engine that takes another
	// key for those. Default: none, and control requests are sent like all others.
	AdminKey string `json:"-"`

	// APIKeyFile and AdminKeyFile name the files that the keys were read from. A pool watches them,
	// and their content then wins over APIKey and AdminKey. A file may have a second key on its
	// next line, for engines that reject the first.
	APIKeyFile, AdminKeyFile string `json:"-"`

	// CAFile holds the PEM certificates that the engine's certificate is checked against. A pool
	// watches the file. Default: the system's. Only with https.
	CAFile string `json:"ca_file,omitempty"`

	// ClientCertFile and ClientKeyFile hold the PEM certificate chain and its private key, for an
	// engine that requires a client certificate. A pool watches the files. Default: none. Both or
	// neither, and only with https.
	ClientCertFile, ClientKeyFile string `json:"-"`

	// InsecureSkipVerify accepts any certificate: any server at that address reads every prompt.
	// Only with https.
	InsecureSkipVerify bool `json:"insecure_skip_verify,omitempty"`

	// Events says where the engine publishes its KV cache events: a tcp:// or ipc:// endpoint,
	// followed by a comma and the replay endpoint if there is one. The prefix bind: means that the
	// engine connects to the gateway. The value auto asks the engine. Default: none, and the
	// cache's content is only estimated.
	Events string `json:"events,omitempty"`

	// ServerName is the name that the engine's certificate is checked for. Default: the URL's host,
	// which is an IP address if service discovery finds the backend by address. Only with https.
	ServerName string `json:"server_name,omitempty"`

	// Zone is where the engine runs, by the same names as the nodes' zones. Default: none, and the
	// backend is local to every node. A name that no node has makes it remote from all nodes.
	Zone string `json:"zone,omitempty"`

	// Group names the backends that get a share of the conversations together, such as the backends
	// of a new version, and whose figures are shown together. Default: none.
	Group string `json:"group,omitempty"`

	// Lockstep names the backends that take every step together, as the data-parallel ranks of a
	// mixture of experts do. They are paced as one engine. "host" stands for the host of the URL.
	// Default: none, and a batch on one such rank slows the chats on all. One name on independent
	// engines costs the batch throughput.
	Lockstep string `json:"lockstep,omitempty"`

	// Role is the half of disaggregated requests that the engine takes: prefill, decode or both.
	// Default: what an SGLang engine reports, else both.
	Role string `json:"role,omitempty"`

	// KVTransfer is the protocol by which the engine sends or receives a KV cache: nixl, mooncake
	// or sglang. Default: sglang for SGLang, mooncake for an engine that has a Role and Mooncake's
	// metrics, and nixl for another that has a Role or NIXL's metrics.
	KVTransfer string `json:"kv_transfer,omitempty"`

	// BootstrapPort is an SGLang prefill engine's --disaggregation-bootstrap-port, or a vLLM one's
	// VLLM_MOONCAKE_BOOTSTRAP_PORT. Default: what the engine says, else 8998. With a wrong port,
	// its decode engines never get a prompt.
	BootstrapPort int `json:"bootstrap_port,omitempty"`

	// Instance distinguishes successive engines with the same ID, by an outside identifier such as
	// a pod's UID. Default: none.
	Instance string `json:"-"`

	// Draining keeps new requests away from the backend. Discovery sets it for a backend that is
	// about to stop.
	Draining bool `json:"-"`

	// PodNotReady says that Kubernetes reports the engine's pod as not ready, although the pod is
	// not terminating. The backend then counts as failed. Pool.SetPodNotReady changes that later.
	PodNotReady bool `json:"-"`

	// Learned says that the backend came from a peer, and not from this node's operator. It is
	// removed when no peer announces it any more (Pool.Forget).
	Learned bool `json:"-"`
}

// Tunable reports whether Pool.Change can turn a backend with the configuration c into one with
// next.
func (c Config) Tunable(next Config) bool {
	next.copyTunable(&c)
	return reflect.DeepEqual(c, next)
}

// copyTunable copies the settings that can change while a backend runs. It is the only list of
// them, and writes no other field: those are read without a lock.
func (c *Config) copyTunable(from *Config) {
	c.Kind = from.Kind
	c.Weight = from.Weight
	c.Models = slices.Clone(from.Models)
	c.CacheTokens = from.CacheTokens
	c.Slots = from.Slots
	c.APIKey = from.APIKey
	c.APIKeyFile = from.APIKeyFile
	c.APIKeyHeader = from.APIKeyHeader
	c.AdminKey = from.AdminKey
	c.AdminKeyFile = from.AdminKeyFile
	c.CAFile = from.CAFile
	c.ClientCertFile = from.ClientCertFile
	c.ClientKeyFile = from.ClientKeyFile
	c.Zone = from.Zone
	c.Group = from.Group
	c.Lockstep = from.Lockstep
	c.Role = from.Role
	c.KVTransfer = from.KVTransfer
	c.BootstrapPort = from.BootstrapPort
}

const (
	maxCacheTokens = dialect.MaxCacheTokens
	maxSlots       = dialect.MaxSlots
	maxModelBytes  = 512
	maxModels      = dialect.MaxModels // the names of one backend; further ones are ignored
	maxZoneBytes   = 128
)

// Complete fills the defaults, including the ID, and reports every error at once.
func (c Config) Complete() (Config, error) {
	c, _, err := c.resolve()
	return c, err
}

// Address returns the backend's address in a canonical form, which is the same for all URLs that
// lead there.
func (c Config) Address() string {
	base, err := parseBase(c.URL)
	if err != nil {
		return c.URL
	}
	return base.Scheme + "://" + strings.ToLower(hostPort(base)) + base.Path
}

// lockstepName returns Lockstep with the host filled in. No configured name looks like that result.
func (c *Config) lockstepName() string {
	base, err := parseBase(c.URL)
	if c.Lockstep != "host" || err != nil {
		return c.Lockstep
	}
	return "host " + strings.ToLower(base.Hostname())
}

// CheckFiles reports whether the files that the configuration names can be used.
func (c Config) CheckFiles() error {
	_, err := c.TLS()
	return err
}

// resolve fills the defaults and parses the URL.
func (c Config) resolve() (Config, *url.URL, error) {
	base, urlErr := parseBase(c.URL)
	if urlErr == nil && c.ID == "" {
		c.ID = hostPort(base)
	}
	// Otherwise the /v1 matters: see pathBelowVersion.
	if urlErr == nil && endsInV1(c.URL) && !hasVersion(base) {
		c.URL = base.String()
	}
	c.Weight = cmp.Or(c.Weight, 1)
	faults := state.Faults{urlErr, c.checkWeight(), c.checkModels(), CheckZone(c.Zone), c.checkRole()}
	if err := state.CheckBackendID(c.ID); err != nil && (c.ID != "" || urlErr == nil) {
		faults.Add("id: %.160q can't be used: %w", c.ID, err)
	}
	if err := state.CheckGroupName(c.Group); err != nil && c.Group != "" {
		faults.Add("group: %w", err)
	}
	if err := state.CheckGroupName(c.Lockstep); err != nil && c.Lockstep != "" {
		faults.Add("lockstep: %w", err)
	}
	faults.Want(!slices.Contains([]string{"true", "false"}, c.Lockstep), "lockstep: %s is not a name: want a name that all ranks of one engine share, or host", c.Lockstep)
	faults.Want(c.Kind == "" || c.Kind == KindEngine || c.Kind == KindProvider, "kind: %.40q is unknown: want engine or provider", c.Kind)
	faults.Want(c.CacheTokens >= 0 && c.CacheTokens < maxCacheTokens,
		"cache_tokens: %d is out of range: want the size in tokens, less than %d, or 0 to scrape it", c.CacheTokens, maxCacheTokens)
	faults.Want(c.Slots >= 0 && c.Slots <= maxSlots, "slots: %d is out of range: want 1 to %d, or 0 to ask the engine", c.Slots, maxSlots)
	faults.Want(!strings.ContainsAny(c.APIKey, "\r\n\x00"), "api_key: contains a line break: want one line")
	faults.Want(!strings.ContainsAny(c.AdminKey, "\r\n\x00"), "admin_key: contains a line break: want one line")
	if c.APIKeyHeader != "" && (c.APIKey == "" || !httpguts.ValidHeaderFieldName(c.APIKeyHeader)) {
		faults.Add("api_key_header: want a header's name, such as X-Api-Key, and its value in api_key_file")
	}
	if c.Events != "" {
		if _, err := feed.ParseSpec(c.Events); err != nil {
			faults.Add("events: %w", err)
		}
	}
	if urlErr == nil {
		faults = append(faults, c.checkTLS(base))
	}
	return c, base, errors.Join(faults...)
}

func (c Config) checkWeight() error {
	if c.Weight >= 0.01 && c.Weight <= 1000 {
		return nil
	}
	return fmt.Errorf("weight: %v is out of range: want 0.01 to 1000, or 0 for 1", c.Weight)
}

func (c Config) checkModels() error {
	if len(c.Models) > maxModels {
		return fmt.Errorf("models: %d names: want at most %d", len(c.Models), maxModels)
	}
	for _, m := range c.Models {
		if m == "" || len(m) > maxModelBytes {
			return fmt.Errorf("models: %.40q is not a model name: want 1 to %d bytes", m, maxModelBytes)
		}
	}
	return nil
}

func (c Config) checkTLS(base *url.URL) error {
	switch {
	case c.ClientCertFile != "" && c.ClientKeyFile == "":
		return errors.New("client_cert_file: is set without its private key: want client_key_file too, which may be the same file")
	case c.ClientCertFile == "" && c.ClientKeyFile != "":
		return errors.New("client_key_file: is set without its certificate: want client_cert_file too")
	case base.Scheme == "https":
		return nil
	}
	if c.ClientCertFile != "" {
		return fmt.Errorf("client_cert_file: %q has no effect with %q: want an https URL", c.ClientCertFile, base.Scheme)
	}
	if c.CAFile != "" {
		return fmt.Errorf("ca_file: %q has no effect with %q: want an https URL", c.CAFile, base.Scheme)
	}
	if c.ServerName != "" {
		return fmt.Errorf("server_name: %q has no effect with %q: want an https URL", c.ServerName, base.Scheme)
	}
	if c.InsecureSkipVerify {
		return fmt.Errorf("insecure_skip_verify: true has no effect with %q: want an https URL", base.Scheme)
	}
	return nil
}

// CheckZone returns an error if a zone's name is too long or has control characters.
func CheckZone(zone string) error {
	control := func(r rune) bool { return r < ' ' || r == 0x7f || r == '\ufffd' }
	if len(zone) > maxZoneBytes || strings.IndexFunc(zone, control) >= 0 {
		return fmt.Errorf("zone: %.160q can't be used: want at most %d bytes without control characters", zone, maxZoneBytes)
	}
	return nil
}

func parseBase(raw string) (*url.URL, error) {
	if raw != "" && !strings.Contains(raw, "://") {
		return nil, fmt.Errorf("url: %q has no scheme: want http://%s", raw, strings.TrimLeft(raw, "/"))
	}
	u, err := url.Parse(raw)
	switch {
	case err != nil:
		return nil, fmt.Errorf("url: %q can't be read (%w): want something like http://host:8000", raw, err)
	case !slices.Contains([]string{"http", "https", "h2c"}, u.Scheme):
		return nil, fmt.Errorf("url: %q has scheme %q: want http, https or h2c", raw, u.Scheme)
	case u.Hostname() == "":
		return nil, fmt.Errorf("url: %q has no host: want something like http://host:8000", raw)
	case !validPort(u.Port()):
		return nil, fmt.Errorf("url: %q has port %s: want one from 1 to 65535", raw, u.Port())
	case u.User != nil:
		return nil, fmt.Errorf("url: %q holds credentials: want its key in api_key_file, for basic authentication with api_key_header", u.Redacted())
	case u.RawQuery != "" || u.Fragment != "":
		return nil, fmt.Errorf("url: %q has a query or fragment: want a host and a path", raw)
	}
	return cutVersion(u)
}

// cutVersion removes /v1 from the end of a URL's path, where clients of OpenAI's API put it, since
// the paths of requests begin with /v1. The URL of a single endpoint is an error.
func cutVersion(u *url.URL) (*url.URL, error) {
	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), "/v1")
	u.RawPath = strings.TrimSuffix(strings.TrimRight(u.RawPath, "/"), "/v1")
	base, endpoint, found := strings.Cut(u.Path, "/v1/")
	if !found || !slices.Contains([]string{"chat/completions", "completions", "responses", "messages", "embeddings", "models"}, endpoint) {
		return u, nil
	}
	without := *u
	without.Path, without.RawPath = base, ""
	return nil, fmt.Errorf("url: %q is the address of one endpoint: want %s", u, &without)
}

func endsInV1(url string) bool { return strings.HasSuffix(strings.TrimRight(url, "/"), "/v1") }

// validPort reports whether a URL's port is valid or absent.
func validPort(port string) bool {
	n, err := strconv.ParseUint(port, 10, 16)
	return port == "" || err == nil && n > 0
}

func hostPort(u *url.URL) string {
	port := u.Port()
	if port == "" {
		port = map[bool]string{true: "443", false: "80"}[u.Scheme == "https"]
	}
	return net.JoinHostPort(u.Hostname(), port)
}

// Change gives a running backend the settings of c that can change in place: see Config.Tunable.
// For any other, remove the backend and add it again. It changes nothing if a file that c names
// can't be used.
func (p *Pool) Change(c Config) error {
	c, _, err := c.resolve()
	if err != nil {
		return fmt.Errorf("change backend: %w", err)
	}
	set, err := p.files.Open(c.credentialSettings())
	if err != nil {
		return fmt.Errorf("change backend %s: %w", c.ID, err)
	}
	if err := p.applyChange(c, set); err != nil {
		set.Close()
		return fmt.Errorf("change backend %s: %w", c.ID, err)
	}
	p.log.Info("backend changed", "backend", c.ID, "weight", c.Weight, "models", c.Models, "cache_tokens", c.CacheTokens, "slots", c.Slots, "zone", c.Zone, "group", c.Group, "lockstep", c.Lockstep, "role", c.Role)
	p.config.OnChange()
	return nil
}

// applyChange holds the pool's lock throughout, since a backend that is removed meanwhile would
// give its number to another one. Unless it fails, the backend owns set afterwards.
func (p *Pool) applyChange(c Config, set *credentials.Set) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	b := p.backends[c.ID]
	switch {
	case p.closed:
		return ErrClosed
	case b == nil:
		return ErrUnknown
	}
	b.mu.Lock()
	roleChanged := b.config.Role != c.Role || b.config.KVTransfer != c.KVTransfer
	b.config.copyTunable(&c)
	b.kind.Store(&c.Kind)
	b.credentials.Close()
	b.credentials = set
	credentialChange := b.loadCredentials()
	b.mu.Unlock()
	p.startPolling(set)
	b.finishCredentialChange(credentialChange)
	b.updateCondition(func(*health.Condition, time.Time) {}) // the speed follows the weight
	if roleChanged {
		b.publishRole()
		b.inbox.relistNow() // its version is read with its models
	}
	b.publishSettings(&c)
	b.updateNames()
	p.publishModels(b)
	return nil
}

// publishSettings tells the router the settings of a new or changed backend.
func (b *Backend) publishSettings(c *Config) {
	b.facts.SetRemote(b.pool.remote(c.Zone))
	b.facts.SetLockstep(c.lockstepName())
	b.facts.SetGroup(c.Group)
	b.pool.reportChoices()
	if c.Group != "" {
		b.pool.hadGroups.Store(true)
	}
	b.publishCapacity()
}

// MayHaveGroups is false as long as no backend has had a group.
func (p *Pool) MayHaveGroups() bool { return p.hadGroups.Load() }

// remote reports whether a backend's zone is known to be different from the node's.
func (p *Pool) remote(zone string) bool {
	return p.config.Zone != "" && zone != "" && zone != p.config.Zone
}
