package config

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"kvca/proxy"
	"kvca/proxy/bodyfilter"
	"kvca/proxy/discovery"
	"kvca/proxy/tenant"
)

// Access are who may reach the node, and how.
type Access struct {
	// ListenTLS and AdminTLS are of the listeners of those names.
	ListenTLS, AdminTLS   TLSFiles
	AdminTokenFile        string   // file
	AdminReadTokenFile    string   // file
	AdminNames            []string // names that the admin API may be asked for under
	KeysFile              string   // file
	TrustedListen         string   // address of the listener for trusted clients
	ProxyProtocol         []netip.Prefix
	ProxyProtocolRequired bool
	// ClientIdle is how long a client's connection stays open without a request.
	ClientIdle     time.Duration
	maxConnections int // autoConnections, or 0 for no bound
	steering       string
	steeringFields []string
	Queue          tenant.QueueConfig
	Discover       []string
}

// TLSFiles are the certificate of a listener, its key, and who signs clients'.
type TLSFiles struct{ Cert, Key, ClientCA string }

// Words of --steering.
const (
	steeringPass   = "pass"
	steeringStrip  = "strip"
	steeringRefuse = "refuse"
)

func listenerTLSOptions() []*Option {
	return append(tlsOptions("tls", "the client API", func(s *Settings) *TLSFiles { return &s.Access.ListenTLS }),
		tlsOptions("admin-tls", "the admin API", func(s *Settings) *TLSFiles { return &s.Access.AdminTLS })...)
}

func frontOptions() []*Option {
	return []*Option{
		{
			Name: "keys-file", Placeholder: "FILE", DefaultNote: "none: everyone is served",
			Usage: "file with the tenants, the hashes of their API keys and their limits; read again when it changes",
			set:   text(func(s *Settings) *string { return &s.Access.KeysFile }, CheckSecretFile),
		},
		{
			Name: "trusted-listen", Placeholder: "HOST:PORT", DefaultNote: "none",
			Usage: "where clients are served without a key, and may steer engines; keep everyone else away from it",
			set:   text(func(s *Settings) *string { return &s.Access.TrustedListen }, checkAddress),
		},
		{
			Name: "share-responses", Reloadable: true,
			Usage: "let every tenant retrieve and continue stored responses of others whose ids it knows",
			set:   toggle(func(s *Settings) *bool { return &s.Proxy.ShareResponses }),
		},
		{
			Name: "steering", Placeholder: "WHAT", def: steeringPass, Reloadable: true,
			Usage: "what is done with fields of clients by which they steer engines past the gateway (kv_transfer_params, input_ids, chat_template and others): pass, strip, or refuse with 403",
			set: text(func(s *Settings) *string { return &s.Access.steering }, func(v string) error {
				return oneOf(v, steeringPass, steeringStrip, steeringRefuse)
			}),
		},
		{
			Name: "steering-field", Placeholder: "FIELD", Repeats: true, Reloadable: true,
			Usage: "further top-level field that steers engines; a trailing * stands for any ending",
			set: func(s *Settings, v string) error {
				s.Access.steeringFields = append(s.Access.steeringFields, v)
				if v == "" || v == "*" {
					return fmt.Errorf("%q is no field: want a name such as cache_salt, or one that ends in *", v)
				}
				return nil
			},
		},
		{
			Name: "engine-priority", Reloadable: true, Usage: "tell engines each request's priority, as the tenant's is, in X-Gateway-Priority, and where vLLM and SGLang read it",
			set: toggle(func(s *Settings) *bool { return &s.Proxy.EnginePriority }),
		},
		{
			Name: "proxy-protocol", Placeholder: "CIDR", Repeats: true,
			Usage: "network of load balancers that say by the PROXY protocol who the client is",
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
			Usage: "bound on the connections of clients; beyond it the longest idle one is closed for each new one, and new ones wait while none is idle; auto: as many as the limit on open files allows; 0: no bound",
			set:   number(readConnections, func(s *Settings) *int { return &s.Access.maxConnections }, autoConnections, 1<<24),
		},
		{
			Name: "client-idle", Placeholder: "DURATION", def: "2m",
			Usage: "how long a client's connection stays open without a request; set it above the idle timeout of a load balancer in front",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Access.ClientIdle }, time.Second, day),
		},
		{
			Name: "max-active", Placeholder: "N", def: "0", Reloadable: true,
			Usage: "requests that a backend of weight 1 should have at once; beyond it, over all backends of a model, requests wait their turn here; 0: none waits",
			set:   number(readCount, func(s *Settings) *int { return &s.Proxy.MaxActive }, 0, 1<<20),
		},
		{
			Name: "queue-size", Placeholder: "N", def: "1024", Usage: "requests that may wait for their turn at this node",
			set: number(readCount, func(s *Settings) *int { return &s.Access.Queue.MaxWaiting }, 1, 16384),
		},
		{
			Name: "queue-bytes", Placeholder: "SIZE", def: "256MiB", Usage: "bound on the memory of the bodies that wait",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Access.Queue.MaxBytes }, 1<<20, 1<<40),
		},
		{
			Name: "queue-wait", Placeholder: "DURATION", def: "30s", Usage: "how long a request may wait for its turn",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Access.Queue.MaxWait }, time.Millisecond, time.Hour),
		},
	}
}

func tlsOptions(prefix, of string, at func(*Settings) *TLSFiles) []*Option {
	return []*Option{
		{
			Name: prefix + "-cert", Placeholder: "FILE", DefaultNote: "none: no TLS", Usage: "certificate of " + of + " and its chain, in PEM; read again when it changes",
			set: text(func(s *Settings) *string { return &at(s).Cert }, notEmpty),
		},
		{
			Name: prefix + "-key", Placeholder: "FILE", DefaultNote: "none", Usage: "its key",
			set: func(s *Settings, v string) error {
				at(s).Key = v // of one that is at fault too: the certificate has its key
				return CheckSecretFile(v)
			},
		},
		{
			Name: prefix + "-client-ca", Placeholder: "FILE", DefaultNote: "none", Usage: "certificates that those of clients must be signed by; without it clients need none",
			set: text(func(s *Settings) *string { return &at(s).ClientCA }, notEmpty),
		},
	}
}

func discoveryOptions() []*Option {
	return []*Option{
		{
			Name: "discover", Placeholder: "SPEC", Repeats: true,
			Usage: "where backends are found: file:PATH, dns://NAME:PORT, srv://NAME, or k8s://[NAMESPACE/]SERVICE[:PORT]; what all have in common follows as ?KEY=VALUE",
			set: func(s *Settings, v string) error {
				s.Access.Discover = append(s.Access.Discover, v)
				_, err := discovery.Parse(v, discovery.Options{})
				return err
			},
		},
		{
			Name: "zone", Placeholder: "NAME", DefaultNote: "none", Usage: "where this node runs; backends of another zone cost --cross-zone-cost more",
			set: text(func(s *Settings) *string { return &s.Pool.Zone }, notEmpty),
		},
		{
			Name: "cross-zone-cost", Placeholder: "BYTES", def: "4096", Usage: "what a backend of another zone costs besides, in bytes of prompt",
			set: number(readFloat, func(s *Settings) *float64 { return &s.Router.Cost.CrossZone }, 0, 1<<40),
		},
	}
}

// finish checks what hangs together, and makes what the proxy goes by.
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
	s.warnOfOpenAddresses()
	f.Queue.MaxBytes = min(f.Queue.MaxBytes, max(s.Proxy.BodyBudget/2, 1))
	return faults
}
