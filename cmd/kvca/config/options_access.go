package config

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"kvca/proxy"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/tenant"
)

// Access holds the settings of listeners, authentication and the queue.
type Access struct {
	// ListenTLS protects the client listeners, AdminTLS the admin listener.
	ListenTLS, AdminTLS   TLSFiles
	AdminTokenFile        string
	AdminReadTokenFile    string
	AdminNames            []string // extra Host names of the admin API
	KeysFile              string
	TrustedListen         string // address of the listener for trusted clients
	ProxyProtocol         []netip.Prefix
	ProxyProtocolRequired bool
	// ClientIdle is how long a client's connection stays open without a request.
	ClientIdle     time.Duration
	maxConnections int // autoConnections, or 0 for no bound
	steering       string
	steeringFields []string
	Queue          tenant.QueueConfig
}

// TLSFiles names a listener's certificate, key and client CA files.
type TLSFiles struct{ Cert, Key, ClientCA string }

// Values of --steering.
const (
	steeringPass   = "pass"
	steeringStrip  = "strip"
	steeringRefuse = "refuse"
)

func listenerTLSOptions() []*Option {
	return append(tlsOptions("tls", "the client API", func(s *Settings) *TLSFiles { return &s.Access.ListenTLS }),
		tlsOptions("admin-tls", "the admin API", func(s *Settings) *TLSFiles { return &s.Access.AdminTLS })...)
}

func accessOptions() []*Option {
	return []*Option{
		{
			Name: "keys-file", Placeholder: "FILE", DefaultNote: "none: everyone is served",
			Usage: "file with tenants, the hashes of their API keys, and their limits; reloaded on change",
			set:   text(func(s *Settings) *string { return &s.Access.KeysFile }, CheckSecretFile),
		},
		{
			Name: "trusted-listen", Placeholder: "HOST:PORT", DefaultNote: "none",
			Usage: "address for clients that need no key and may steer engines; keep all others away from it",
			set:   text(func(s *Settings) *string { return &s.Access.TrustedListen }, checkAddress),
		},
		{
			Name: "share-responses", Reloadable: true,
			Usage: "let tenants retrieve and continue each other's stored responses",
			set:   toggle(func(s *Settings) *bool { return &s.Proxy.ShareResponses }),
		},
		{
			Name: "steering", Placeholder: "WHAT", def: steeringPass, Reloadable: true,
			Usage: "what to do with request fields that steer engines past the gateway (kv_transfer_params, input_ids, chat_template and others): pass, strip, or refuse with 403",
			set: text(func(s *Settings) *string { return &s.Access.steering }, func(v string) error {
				return oneOf(v, steeringPass, steeringStrip, steeringRefuse)
			}),
		},
		{
			Name: "steering-field", Placeholder: "FIELD", Repeats: true, Reloadable: true,
			Usage: "extra top-level field that steers engines; a trailing * matches any suffix",
			set: func(s *Settings, v string) error {
				s.Access.steeringFields = append(s.Access.steeringFields, v)
				if v == "" || v == "*" {
					return fmt.Errorf("%q is no field: want a name such as cache_salt, or one that ends in *", v)
				}
				return nil
			},
		},
		{
			Name: "drop-system-line", Placeholder: "TEXT", Repeats: true, Reloadable: true,
			Usage: "remove lines that start with this text, such as a time stamp, from system texts before they reach an engine",
			set: func(s *Settings, v string) error {
				if v = strings.TrimLeft(v, " \t"); v == "" || strings.Contains(v, "\n") {
					return fmt.Errorf("%q is not the start of a line: want a text such as \"Current time:\"", v)
				}
				s.Proxy.DropSystemLines = append(s.Proxy.DropSystemLines, v)
				return nil
			},
		},
		{
			Name: "engine-priority", Reloadable: true, Usage: "send the tenant's priority to engines, in X-Gateway-Priority and the headers that vLLM and SGLang read",
			set: toggle(func(s *Settings) *bool { return &s.Proxy.EnginePriority }),
		},
		{
			Name: "proxy-protocol", Placeholder: "CIDR", Repeats: true,
			Usage: "network of load balancers that send the client's address by the PROXY protocol",
			set: func(s *Settings, v string) error {
				prefix, err := readPrefix(v)
				s.Access.ProxyProtocol = append(s.Access.ProxyProtocol, prefix)
				return err
			},
		},
		{
			Name: "proxy-protocol-required", Usage: "close connections from the --proxy-protocol networks that send no PROXY header",
			set: toggle(func(s *Settings) *bool { return &s.Access.ProxyProtocolRequired }),
		},
		{
			Name: "max-client-connections", Placeholder: "N", def: "auto",
			Usage: "limit on client connections; at the limit a new one replaces the longest idle one, or waits; auto: derived from the limit on open files; 0: no limit",
			set:   number(readConnections, func(s *Settings) *int { return &s.Access.maxConnections }, autoConnections, 1<<24),
		},
		{
			Name: "client-idle", Placeholder: "DURATION", def: "2m",
			Usage: "how long a client's connection stays open without a request; set it above the idle timeout of a load balancer in front",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Access.ClientIdle }, time.Second, day),
		},
		{
			Name: "max-active", Placeholder: "N", def: "0", Reloadable: true,
			Usage: "concurrent requests per backend of weight 1; when a model's backends together are full, further requests wait in the gateway; 0: no queue",
			set:   number(readCount, func(s *Settings) *int { return &s.Proxy.MaxActive }, 0, 1<<20),
		},
		{
			Name: "queue-size", Placeholder: "N", def: "1024", Usage: "limit on requests in this node's queue",
			set: number(readCount, func(s *Settings) *int { return &s.Access.Queue.MaxWaiting }, 1, 16384),
		},
		{
			Name: "queue-bytes", Placeholder: "SIZE", def: "256MiB", Usage: "memory limit for the bodies of queued requests",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Access.Queue.MaxBytes }, 1<<20, 1<<40),
		},
		{
			Name: "queue-wait", Placeholder: "DURATION", def: "30s", Usage: "how long a request may wait in the queue",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Access.Queue.MaxWait }, time.Millisecond, time.Hour),
		},
	}
}

func tlsOptions(prefix, of string, at func(*Settings) *TLSFiles) []*Option {
	return []*Option{
		{
			Name: prefix + "-cert", Placeholder: "FILE", DefaultNote: "none: no TLS", Usage: "certificate chain of " + of + ", in PEM; reloaded on change",
			set: text(func(s *Settings) *string { return &at(s).Cert }, notEmpty),
		},
		{
			Name: prefix + "-key", Placeholder: "FILE", DefaultNote: "none", Usage: "private key of --" + prefix + "-cert",
			set: func(s *Settings, v string) error {
				at(s).Key = v // even if invalid, to avoid a second fault for a missing key
				return CheckSecretFile(v)
			},
		},
		{
			Name: prefix + "-client-ca", Placeholder: "FILE", DefaultNote: "none", Usage: "require client certificates signed by these authorities",
			set: text(func(s *Settings) *string { return &at(s).ClientCA }, notEmpty),
		},
	}
}

// finish validates related settings and derives the proxy's steering rules.
func (f *Access) finish(s *Settings) (faults []error) {
	for prefix, t := range map[string]TLSFiles{"tls": f.ListenTLS, "admin_tls": f.AdminTLS} {
		if (t.Cert == "") != (t.Key == "") {
			faults = append(faults, fmt.Errorf("%s_cert: a certificate and its key go together: want both or neither", prefix))
		}
		if t.ClientCA != "" && t.Cert == "" {
			faults = append(faults, fmt.Errorf("%s_client_ca: there is no TLS to ask for certificates: want %s_cert and %s_key too", prefix, prefix, prefix))
		}
	}
	if f.ProxyProtocolRequired && len(f.ProxyProtocol) == 0 {
		faults = append(faults, errors.New("proxy_protocol_required: no network is named: want --proxy-protocol too"))
	}
	s.Proxy.Steering = proxy.Steering{Headers: f.steering != steeringPass}
	fields := append(bodyfilter.DefaultFields(), f.steeringFields...)
	switch f.steering {
	case steeringStrip:
		s.Proxy.Steering.Strip = fields
	case steeringRefuse:
		s.Proxy.Steering.Refuse = fields
	}
	if err := f.checkTokens(); err != nil {
		faults = append(faults, err)
	}
	s.warnOpenListeners()
	f.Queue.MaxBytes = min(f.Queue.MaxBytes, max(s.Proxy.BodyBudget/2, 1))
	return faults
}
