package config

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/setup"
	"kvca/proxy/tenant"
	"kvca/router/queue"
)

// Access holds the settings of listeners, authentication and the queue.
type Access struct {
	// ListenTLS protects the client listeners, AdminTLS the admin listener.
	ListenTLS, AdminTLS   TLSFiles
	AdminTokenFile        string
	AdminReadTokenFile    string
	AdminOpen             bool     // without a token, other hosts may read more than status
	AdminNames            []string // extra Host names of the admin API
	KeysFile              string
	StateDir              string
	DefaultStateDir       string // see Settings.FindDefaultStateDir
	TrustedListen         string // address of the listener for trusted clients
	Picker                string // address of the endpoint picker
	pickerOpen            bool   // the operator lets only the data plane reach the picker
	PickerTLS             TLSFiles
	ProxyProtocol         []netip.Prefix
	ProxyProtocolRequired bool
	// ClientIdle is how long a client's connection stays open without a request. A balancer that
	// keeps it longer may send on it as it closes, and then returns 502. Envoy keeps one for an
	// hour, Cloudflare for 15 minutes, and Google Cloud for 10.
	ClientIdle     time.Duration
	maxConnections int // autoConnections, or 0 for no bound
	Queue          queue.Config
	// ListenWhenReady is not the default, since a probe of /healthz at the clients' port would end
	// a node that only waits for its peers.
	ListenWhenReady bool
}

// TLSFiles names a listener's certificate, key and client CA files.
type TLSFiles struct{ Cert, Key, ClientCA string }

func (s *Settings) listenerTLSOptions() []*Option {
	return append(tlsOptions("tls", "the client API", &s.Access.ListenTLS),
		tlsOptions("admin-tls", "the admin API", &s.Access.AdminTLS)...)
}

func (s *Settings) tenantOptions() []*Option {
	return []*Option{
		newOption("keys-file", "file with tenants, the hashes of their API keys, and their limits; reloaded on change; a node that starts without it still requires the keys that its peers or its state directory have").
			text("FILE", &s.Access.KeysFile, CheckSecretFile).defaultNote("the cluster's tenants, if it has any; else no API key is needed").reloadable(),
		newOption("state-dir", "directory in which the node saves the cluster's tenants, key hashes, revocations and drains, so that they survive when all nodes stop").
			text("DIR", &s.Access.StateDir, notEmpty).defaultNote("one for each setup, in ~/.local/state/kvca"),
		newOption("tenant-header", "header in which a --trusted-proxy sends the tenant's name, in place of an API key; that proxy must overwrite the header if a client sends it").
			text("NAME", &s.Proxy.TenantHeader, setup.CheckTenantHeader).defaultNote("none").reloadable(),
		newOption("user-header", "header in which a --trusted-proxy sends the user's name, for per_user limits and fair queueing; that proxy must overwrite the header if a client sends it").
			text("NAME", &s.Proxy.UserHeader, setup.CheckUserHeader).defaultNote("none; each API key counts as one person").reloadable(),
		newOption("trusted-listen", "address for trusted clients, which need no API key, and may control the engines and change the backends; let no other client reach it").
			text("HOST:PORT", &s.Access.TrustedListen, checkAddress).defaultNote("none"),
		newOption("share-responses", "let tenants retrieve and continue each other's stored responses").
			toggle(&s.Proxy.ShareResponses).reloadable(),
		newOption("share-caches", "let tenants without a cache_salt share cached prompts; each tenant can then find out which prompts the others have sent").
			toggle(&s.Proxy.ShareCaches).reloadable(),
		newOption("steering", "what to do with request fields that control engine internals (kv_transfer_params, input_ids, chat_template and others); auto: with several tenants, block the fields that could affect other tenants; pass: allow all; strip: remove them, or return 403 if that would change the response; refuse: return 403").
			anyCase().text("WHAT", &s.Proxy.Steering.Mode, oneOf(bodyfilter.SteeringAuto, bodyfilter.SteeringPass, bodyfilter.SteeringStrip, bodyfilter.SteeringRefuse)).
			withDefault(bodyfilter.SteeringAuto).reloadable(),
		newOption("steering-field", "extra top-level request field for --steering to block; a trailing * matches any suffix").
			list("FIELD", func(v string) error {
				s.Proxy.Steering.Fields = append(s.Proxy.Steering.Fields, v)
				if v == "" || v == "*" {
					return fmt.Errorf("%q is not a field name: want a name such as cache_salt, or one that ends in *", v)
				}
				return nil
			}).reloadable(),
		newOption("engine-priority", "send the tenant's priority to engines, in X-Gateway-Priority and the header or body field that vLLM or SGLang reads").
			toggle(&s.Proxy.EnginePriority).reloadable(),
	}
}

func (s *Settings) connectionOptions() []*Option {
	return []*Option{
		newOption("listen-when-ready", "close the client port while the node is not ready, for a load balancer that can't check /readyz, such as nginx; health probes must then use --admin").
			toggle(&s.Access.ListenWhenReady),
		newOption("trusted-proxy", "network whose X-Forwarded-* headers are trusted").
			list("CIDR", appendTo(&s.Proxy.TrustedProxies, readPrefix)).reloadable(),
		newOption("proxy-protocol", "network of load balancers that send the client's address by the PROXY protocol").
			list("CIDR", appendTo(&s.Access.ProxyProtocol, readPrefix)),
		newOption("proxy-protocol-required", "close connections from the --proxy-protocol networks that send no PROXY header").
			toggle(&s.Access.ProxyProtocolRequired),
		newOption("max-client-connections", "limit on client connections; at the limit a new one replaces the longest idle one, or waits; auto: derived from the limit on open files; 0: no limit").
			anyCase().value("N", store(&s.Access.maxConnections, between(readConnections, autoConnections, 1<<24))).withDefault("auto"),
		newOption("client-idle", "how long a client's connection stays open without a request; the default outlasts the idle timeouts of the usual load balancers").
			duration(&s.Access.ClientIdle, time.Second, day).withDefault("65m"),
	}
}

func (s *Settings) queueOptions() []*Option {
	return []*Option{
		newOption("session-header", "extra header that carries a request's session ID, such as a chat UI's conversation ID; use the same value on all nodes").
			list("NAME", func(name string) error {
				if err := setup.CheckSessionHeader(name); err != nil {
					return err
				}
				s.Proxy.SessionHeaders = append(s.Proxy.SessionHeaders, name)
				return nil
			}).reloadable(),
		newOption("session-wait", "session admission: how long a request may be queued while the KV caches have no room for its session; it is then served anyway; auto: queue only agents whose timeout is known, for up to 90 % of it; 0: off").
			anyCase().sessionWait(&s.Proxy.SessionWait).withDefault("auto").reloadable(),
		newOption("client-timeout", "how long all clients, and the proxies in front of KVCA, wait for a stream's first token; --session-wait auto queues agents for most of that time; a tenant's client_timeout overrides it").
			duration(&s.Proxy.ClientTimeout, time.Second, tenant.MaxClientTimeout).defaultNote("by each request's headers").reloadable(),
		newOption("max-active", "queue requests in the gateway while the engines are full; auto: an engine is full when its KV memory, prefill capacity or slots are used up; N: the concurrency limit of an engine with weight 1; 0: no queue, so that priorities and fair shares have no effect").
			anyCase().maxActive(&s.Proxy).defaultNote("queue only while some users slow down more important or much lighter ones, and reject no request").reloadable(),
		newOption("time-per-token", "target for a stream's time per output token, such as 80ms, which is met by throttling lower priorities and heavy users, unless --max-active is a number; a tenant's time_per_token overrides it").
			duration(&s.Proxy.TimePerToken, tenant.MinTimePerToken, tenant.MaxTimePerToken).defaultNote("twice the time per token without lower priorities, at least 25ms").reloadable(),
		newOption("queue-size", "maximum number of requests in this node's queue under --max-active; a full queue rejects requests with 429").
			count(&s.Access.Queue.MaxWaiting, 1, 16384).withDefault("4096").reloadable(),
		newOption("queue-bytes", "memory limit for the bodies of queued requests under --max-active").
			size(&s.Access.Queue.MaxBytes, 1<<20, 1<<40).withDefault("256MiB").reloadable(),
		newOption("queue-wait", "how long a request may wait in the queue, unless its tenant has a queue_wait; under --max-active it is then rejected with 429, and otherwise sent to an engine; auto: 5m, or 30s under --max-active except for lower priorities, flex, embeddings and reranking").
			queueWait(&s.Access.Queue).withDefault("auto").reloadable(),
		newOption("reject-over-limit", "reject a request over a concurrent limit with 429 immediately, instead of letting it wait").
			toggle(&s.Proxy.RejectOverLimit).reloadable(),
	}
}

func tlsOptions(prefix, of string, t *TLSFiles) []*Option {
	return []*Option{
		newOption(prefix+"-cert", "certificate chain of "+of+", in PEM; reloaded on change").
			text("FILE", &t.Cert, notEmpty).defaultNote("no TLS"),
		newOption(prefix+"-key", "private key of --"+prefix+"-cert").
			value("FILE", func(v string) error {
				t.Key = v // even if invalid, to avoid a second error for a missing key
				return CheckSecretFile(v)
			}).defaultNote("none"),
		newOption(prefix+"-client-ca", "require client certificates (mutual TLS) that one of these CAs has signed").
			text("FILE", &t.ClientCA, notEmpty).defaultNote("none"),
	}
}

// finish validates related settings.
func (f *Access) finish(s *Settings) (faults []error) {
	for prefix, t := range map[string]TLSFiles{"tls": f.ListenTLS, "admin_tls": f.AdminTLS, "picker_tls": f.PickerTLS} {
		if (t.Cert == "") != (t.Key == "") {
			faults = append(faults, fmt.Errorf("%s_cert: a certificate needs its key: want both or neither", prefix))
		}
		if t.ClientCA != "" && t.Cert == "" {
			faults = append(faults, fmt.Errorf("%s_client_ca: client certificates need TLS: want %s_cert and %s_key too", prefix, prefix, prefix))
		}
	}
	if f.ProxyProtocolRequired && len(f.ProxyProtocol) == 0 {
		faults = append(faults, errors.New("proxy_protocol_required: no network is specified: want --proxy-protocol too"))
	}
	if f.AdminReadTokenFile != "" && f.AdminTokenFile == "" {
		faults = append(faults, errors.New("admin_read_token_file: without --admin-token-file the admin API asks for no token: want both"))
	}
	s.warnOpenListeners()
	return append(faults, s.finishPicker()...)
}

// adminOptions control access to the admin API.
func (s *Settings) adminOptions() []*Option {
	return []*Option{
		newOption("admin-token-file", "file with the bearer token that the admin API requires, except for /healthz and /readyz; without it other hosts get only metrics and status; reloaded on change").
			text("FILE", &s.Access.AdminTokenFile, CheckSecretFile).defaultNote("none"),
		newOption("admin-read-token-file", "file with a second, read-only token for Prometheus and dashboards; reloaded on change").
			text("FILE", &s.Access.AdminReadTokenFile, CheckSecretFile).defaultNote("none"),
		newOption("admin-open", "without a token, also let other hosts list requests, read the KV index, and test with /explain whether a prompt was sent").
			toggle(&s.Access.AdminOpen),
		newOption("admin-name", "extra host name that an admin API without a token accepts, besides addresses, localhost, the host name, --node-name and --advertise").
			list("NAME", appendTo(&s.Access.AdminNames, checked(checkHost))),
	}
}

// warnOpenListeners warns if the admin API's token or the trusted listener is unprotected on the
// network.
func (s *Settings) warnOpenListeners() {
	f := &s.Access
	if s.Admin != "" && !IsLoopback(s.Admin) && f.AdminTokenFile != "" && f.AdminTLS.Cert == "" {
		s.warn("the admin API's token crosses the network unencrypted: anyone who sees the traffic to %s can use it to change backends; set --admin-tls-cert and --admin-tls-key", s.Admin)
	}
	if f.TrustedListen != "" && !IsLoopback(f.TrustedListen) && f.ListenTLS.ClientCA == "" {
		s.warn("anyone who reaches %s, the address of --trusted-listen, is served without a key and without limits, and can control the engines; set --trusted-listen 127.0.0.1:PORT, or --tls-client-ca", f.TrustedListen)
	}
}

// minToken is the minimum length of an admin token in bytes.
const minToken = 16

// ParseAdminToken returns the token in a file's content, or an error if it is too short.
func ParseAdminToken(content []byte) ([]byte, error) {
	token, err := document.Secret(content)
	if err != nil {
		return nil, err
	}
	if len(token) < minToken {
		return nil, fmt.Errorf("the token has %d bytes: want at least %d, such as from head -c 32 /dev/urandom | base64", len(token), minToken)
	}
	return []byte(token), nil
}

// readAdminToken reads a token from its file.
func readAdminToken(file string) ([]byte, error) {
	content, err := filewatch.ReadSetting(file, MaxKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("%q %w", file, err)
	}
	token, err := ParseAdminToken(content)
	if err != nil {
		return nil, fmt.Errorf("%q: %w", file, err)
	}
	return token, nil
}

// AdminPort is the admin API's port where an address has none.
const AdminPort = "8081"

// setAdmin takes HOST:PORT or HOST, as the commands that call the admin API do. A number alone is a
// port without its colon, and is rejected.
func (s *Settings) setAdmin(v string) error {
	host := strings.Trim(v, "[]")
	if net.ParseIP(host) != nil || checkHost(v) == nil && strings.Trim(v, "0123456789") != "" {
		v = net.JoinHostPort(host, AdminPort)
	}
	return store(&s.Admin, checked(checkAddress))(v)
}

// pickerOptions configure the endpoint picker.
func (s *Settings) pickerOptions() []*Option {
	secure := tlsOptions("picker-tls", "the endpoint picker", &s.Access.PickerTLS)
	secure[0].defaultNote("self-signed or no TLS, as the caller chooses")
	return append([]*Option{
		newOption("picker", "address of the endpoint picker for Envoy, Istio and GKE's gateway; without HOST, loopback").
			value("HOST:PORT", s.setPicker).defaultNote("none"),
		newOption("picker-open", "give the backends' API keys to any program that reaches --picker from another host, without a client certificate; for a port that only the data plane reaches").
			toggle(&s.Access.pickerOpen),
		newOption("picker-fallbacks", "number of fallback addresses that the picker returns for the data plane's retries; Envoy's ORIGINAL_DST cluster supports none").
			count(&s.Proxy.PickerFallbacks, 0, 8).withDefault("0").reloadable(),
	}, secure...)
}

func (s *Settings) setPicker(address string) error {
	if strings.LastIndex(address, ":") == 0 {
		address = "127.0.0.1" + address
	}
	return store(&s.Access.Picker, checked(checkAddress))(address)
}

// finishPicker rejects a picker that would hand the configured API keys to any host. The picker
// itself holds back those that come later, such as from a discovery file.
func (s *Settings) finishPicker() []error {
	f := &s.Access
	s.Proxy.PickerExposed = f.Picker != "" && !IsLoopback(f.Picker) && f.PickerTLS.ClientCA == "" && !f.pickerOpen
	if !s.Proxy.PickerExposed {
		return nil
	}
	const remedy = "--picker-tls-client-ca, or --picker-open if only the data plane reaches that address"
	if slices.ContainsFunc(s.Backends, func(b backend.Config) bool { return b.APIKey != "" }) ||
		slices.ContainsFunc(s.Discover, func(spec string) bool { return parametersOf(spec).Has("api_key_file") }) {
		return []error{fmt.Errorf("picker: other hosts reach %q, and would get the API keys of backends: want %s", f.Picker, remedy)}
	}
	s.warn("anyone who reaches %s, the address of --picker, can learn the addresses of backends and report false responses; set %s", f.Picker, remedy)
	return nil
}

// autoConnections derives the connection limit from the limit on open files.
const autoConnections = -1

// readConnections reads a number of connections, or auto.
func readConnections(text string) (int, error) {
	if text == "auto" {
		return autoConnections, nil
	}
	n, err := document.Int(text)
	if err != nil || n < 0 || n > 1<<24 {
		return 0, fmt.Errorf("%q is not a number of connections: want one up to %d such as 1000, 0 for no limit, or auto", text, 1<<24)
	}
	return n, nil
}

// An eighth of the descriptors, at least minReservedDescriptors, is reserved for the admin API,
// peers, health checks and files.
const (
	minReservedDescriptors = 64
	minClientConnections   = 16
)

// maxClientConnections returns how many clients fit in openFiles if each also needs a backend
// connection.
func maxClientConnections(openFiles uint64) int {
	openFiles = min(openFiles, 1<<24)
	reserved := max(openFiles/8, minReservedDescriptors)
	return int(max((max(openFiles, reserved)-reserved)/2, minClientConnections))
}

// clientListeners is how many listeners clients may connect to.
func (f *Access) clientListeners() int {
	if f.TrustedListen != "" {
		return 2
	}
	return 1
}

// ClientConnections returns the connection limit of each client listener, or 0 for none. openFiles
// is the descriptor limit, or 0 if unknown.
func (f *Access) ClientConnections(openFiles uint64) int {
	switch {
	case f.maxConnections != autoConnections:
		return f.maxConnections
	case openFiles == 0:
		return 0
	}
	return maxClientConnections(openFiles) / f.clientListeners()
}

// WarnTooManyConnections warns if the configured connection limit needs more than openFiles
// descriptors.
func (f *Access) WarnTooManyConnections(log *slog.Logger, openFiles uint64) {
	fits := maxClientConnections(openFiles) / f.clientListeners()
	if openFiles > 0 && f.maxConnections > fits {
		log.Warn("--max-client-connections is too high for the limit on open files (two per request): lower it, or raise the limit (LimitNOFILE, ulimit -n)",
			"max_client_connections", f.maxConnections, "fits", fits, "file_descriptors", openFiles)
	}
}
