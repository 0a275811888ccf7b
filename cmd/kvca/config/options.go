package config

import (
	"fmt"
	"io"
	"log/slog"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/engine"
	"kvca/proxy"
	"kvca/proxy/discovery"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// day bounds durations that nobody means to be longer.
const day = 24 * time.Hour

// Group are options of one subject, as help lists them.
type Group struct {
	Title   string
	Options []*Option
}

// Groups is everything that can be set, once: flags, variables, keys of the
// file and the documentation are made from it.
func Groups() []Group {
	return []Group{
		{"Addresses and names", addressOptions()},
		{"TLS", listenerTLSOptions()},
		{"Admin API", adminOptions()},
		{"Keys, limits and queue", frontOptions()},
		{"Cluster", clusterOptions()},
		{"Backends", append(backendOptions(), discoveryOptions()...)},
		{"Routing", routingOptions()},
		{"What engines say they hold", indexOptions()},
		{"Requests", requestOptions()},
		{"Shutdown and log", lifeOptions()},
		{"Access log and traces", watchOptions()},
		{"Simulated backends", simulateOptions()},
	}
}

// Options are those of all groups.
func Options() (list []*Option) {
	for _, group := range Groups() {
		list = append(list, group.Options...)
	}
	return list
}

func addressOptions() []*Option {
	return []*Option{
		{
			Name: "listen", Placeholder: "HOST:PORT", def: "127.0.0.1:8080", Usage: "where clients are served",
			set: text(func(s *Settings) *string { return &s.Listen }, checkAddress),
		},
		{
			Name: "admin", Placeholder: "HOST:PORT", def: "127.0.0.1:8081",
			Usage: "where status, metrics and changes to backends are served; keep clients away from it",
			set:   setAdmin,
		},
		{
			Name: "node-name", Placeholder: "NAME", DefaultNote: "the host's name", Usage: "this node's name in the cluster",
			set: text(func(s *Settings) *string { return &s.Proxy.Node }, checkName),
		},
		{
			Name: "cluster-name", Placeholder: "NAME", def: chain.DefaultClusterName, Usage: "the cluster's name",
			set: text(func(s *Settings) *string { return &s.Proxy.Cluster }, checkName),
		},
		{
			Name: "hash-key-file", Placeholder: "FILE", DefaultNote: "derived from the cluster's name",
			Usage: "file with the secret key of the block hashes: 32 hex digits or 16 bytes",
			set:   setHashKey,
		},
		{
			Name: "trusted-proxy", Reloadable: true, Placeholder: "CIDR", Repeats: true,
			Usage: "network whose X-Forwarded-* headers are believed",
			set: func(s *Settings, v string) error {
				prefix, err := readPrefix(v)
				s.Proxy.TrustedProxies = append(s.Proxy.TrustedProxies, prefix)
				return err
			},
		},
	}
}

func backendOptions() []*Option {
	return []*Option{
		{
			Name: "backend", Reloadable: true, Placeholder: "[ID=]URL", Repeats: true,
			Usage:    "inference server to route to; in a file also a mapping of " + strings.Join(discovery.BackendKeys(), ", "),
			setValue: addBackend,
		},
		{
			Name: "max-connections", Placeholder: "N", def: "1024", Usage: "bound on the connections to one backend",
			set: number(readCount, func(s *Settings) *int { return &s.Pool.MaxConns }, 1, 1<<20),
		},
		{
			Name: "health-interval", Placeholder: "DURATION", def: "2s", Usage: "time between two health checks of a backend",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Pool.HealthInterval }, 10*time.Millisecond, time.Hour),
		},
		{
			Name: "connect-timeout", Placeholder: "DURATION", def: "2s",
			Usage: "bound on name lookup, connect and TLS handshake with a backend, each",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Pool.ConnectTimeout }, time.Millisecond, time.Hour),
		},
		{
			Name: "header-timeout", Placeholder: "DURATION", def: "0s",
			Usage: "bound on the wait for a backend's response headers; 0 for none, since a queued prefill may take minutes",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.Pool.HeaderTimeout }, 0, day),
		},
	}
}

func routingOptions() []*Option {
	return []*Option{
		{
			Name: "policy", Reloadable: true, Placeholder: "POLICY", def: "cost",
			Usage: "how a backend is chosen: " + strings.Join(router.PolicyNames(), ", "),
			set:   text(func(s *Settings) *string { return &s.Router.Policy }, router.CheckPolicy),
		},
		{
			Name: "model-policy", Reloadable: true, Placeholder: "MODEL=POLICY", Repeats: true, Usage: "policy of one model",
			set: pair("MODEL", "POLICY", true, func(s *Settings, model, policy string) (bool, error) {
				_, again := s.Router.Policies[model]
				s.Router.Policies[model] = policy
				return again, router.CheckPolicy(policy)
			}),
		},
		{
			Name: "block-size", Placeholder: "BYTES", def: "512",
			Usage: "size of a block in bytes of CBR, a multiple of 8, the same on all nodes",
			set: func(s *Settings, v string) error {
				n, err := readCount(v)
				if err == nil {
					err = chain.CheckBlockSize(n)
				}
				if err == nil {
					s.Router.BlockSize = n
				}
				return err
			},
		},
		{
			Name: "ttl", Placeholder: "DURATION", def: "10m", Usage: "how long a location is believed in without use",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.BlockMap.TTL }, blockmap.MinTTL, blockmap.MaxTTL),
		},
		{
			Name: "max-index-bytes", Placeholder: "SIZE", def: "96MiB", Usage: "bound on the memory of the block map",
			set: sizeBetween(func(s *Settings) *int64 { return &s.BlockMap.MaxBytes }, blockmap.MinBytes, blockmap.MaxBytes),
		},
		{
			Name: "cbr-out", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "top-level field to leave out of the CBR, beyond the built-in list; a trailing * stands for any ending",
			set:   addField(fieldOut),
		},
		{
			Name: "cbr-in", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "field to take in before the messages: one that the engine renders and the built-in list leaves out, or does not know",
			set:   addField(fieldIn),
		},
		{
			Name: "cbr-behind", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "field to take in behind the last message, as unknown ones are: a change of it costs one block",
			set:   addField(fieldBehind),
		},
		{
			Name: "cbr-order", Reloadable: true, Placeholder: "[MODEL=]ORDER", Repeats: true,
			Usage: "what the model's chat template prints first, where its name does not tell, the same on all nodes: " + strings.Join(cbr.OrderNames, " or "),
			set:   setOrder,
		},
	}
}

func requestOptions() []*Option {
	return []*Option{
		{
			Name: "alias", Reloadable: true, Placeholder: "NAME=MODEL", Repeats: true, Usage: "another name for a model; backends are sent the model's own",
			set: pair("NAME", "MODEL", false, func(s *Settings, name, model string) (bool, error) {
				_, again := s.Proxy.Aliases[name]
				s.Proxy.Aliases[name] = model
				return again, nil
			}),
		},
		{
			Name: "fallback", Reloadable: true, Placeholder: "MODEL=OTHER", Repeats: true,
			Usage: "model that answers where no backend of the first can take a request; several are tried in order",
			set: pair("MODEL", "OTHER", true, func(s *Settings, model, other string) (bool, error) {
				again := slices.Contains(s.Proxy.Fallbacks[model], other)
				s.Proxy.Fallbacks[model] = append(s.Proxy.Fallbacks[model], other)
				return again, nil
			}),
		},
		{
			Name: "allow-origin", Reloadable: true, Placeholder: "ORIGIN", Repeats: true,
			Usage: "origin of web pages that may call the client API, such as https://chat.example.com; * for any",
			set: func(s *Settings, v string) error {
				s.Proxy.AllowedOrigins = append(s.Proxy.AllowedOrigins, v)
				return nil
			},
		},
		{
			Name: "path", Reloadable: true, Placeholder: "/PATH", Repeats: true, Usage: "further engine path to pass through",
			set: func(s *Settings, v string) error {
				if !strings.HasPrefix(v, "/") || strings.ContainsAny(v, " ?#\t\r\n") {
					return fmt.Errorf("%q is no path: want one such as /v1/audio/transcriptions", v)
				}
				s.Proxy.Paths = append(s.Proxy.Paths, v)
				return nil
			},
		},
		{
			Name: "path-prefix", Reloadable: true, Placeholder: "/PREFIX", Repeats: true,
			Usage: "prefix that clients may put before any path, such as /llm; a last segment * stands for any name",
			set: func(s *Settings, v string) error {
				if err := proxy.CheckPathPrefix(v); err != nil {
					return err
				}
				s.Proxy.PathPrefixes = append(s.Proxy.PathPrefixes, v)
				return nil
			},
		},
		{
			Name: "max-body-bytes", Reloadable: true, Placeholder: "SIZE", def: "32MiB", Usage: "bound on one request's body",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Proxy.MaxBodyBytes }, 1<<10, 256<<30),
		},
		{
			Name: "body-budget", Placeholder: "SIZE", def: "1GiB", Usage: "bound on the memory of all bodies in flight",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Proxy.BodyBudget }, 1<<10, 1<<50),
		},
		{
			Name: "upload-idle", Reloadable: true, Placeholder: "DURATION", def: "10s", Usage: "how long a request's body may pause",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.UploadIdle }, time.Millisecond, time.Hour),
		},
		{
			Name: "write-idle", Reloadable: true, Placeholder: "DURATION", def: "1m", Usage: "how long a client may take none of its answer",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.WriteIdle }, time.Millisecond, day),
		},
		{
			Name: "stream-keepalive", Reloadable: true, Placeholder: "DURATION", def: "15s", Usage: "how long the client of a stream may wait for output until it gets a comment, and then the next; 0 for never",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.StreamKeepalive }, 0, day),
		},
		{
			Name: "max-websockets", Placeholder: "N", def: "1024", Reloadable: true, Usage: "bound on the WebSockets that are open at this node or being opened",
			set: number(readCount, func(s *Settings) *int { return &s.Proxy.MaxSockets }, 1, 1<<20),
		},
		{
			Name: "websocket-idle", Placeholder: "DURATION", def: "10m", Reloadable: true, Usage: "how long nothing may pass in a WebSocket in either direction",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.SocketIdle }, time.Second, day),
		},
		{
			Name: "debug-headers", Reloadable: true, Usage: "add X-KVCA-* headers, which tell the decision, to answers",
			set: toggle(func(s *Settings) *bool { return &s.Proxy.DebugHeaders }),
		},
	}
}

func lifeOptions() []*Option {
	return []*Option{
		{
			Name: "drain-delay", Reloadable: true, Placeholder: "DURATION", def: "0s",
			Usage: "time between not being ready and refusing connections, for load balancers to notice",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.DrainDelay }, 0, day),
		},
		{
			Name: "drain-timeout", Reloadable: true, Placeholder: "DURATION", def: "60s", Usage: "time that requests in flight have to end at shutdown",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.DrainTimeout }, 0, day),
		},
		{
			Name: "log-level", Reloadable: true, Placeholder: "LEVEL", def: "info", Usage: "least level that is logged: debug, info, warn, error",
			set: func(s *Settings, v string) error {
				if err := oneOf(strings.ToLower(v), "debug", "info", "warn", "error"); err != nil {
					return err
				}
				return s.LogLevel.UnmarshalText([]byte(v))
			},
		},
		{
			Name: "log-format", Placeholder: "FORMAT", def: "text", Usage: "text or json",
			set: text(func(s *Settings) *string { return &s.LogFormat }, func(v string) error { return oneOf(v, "text", "json") }),
		},
	}
}

func simulateOptions() []*Option {
	return []*Option{
		{
			Name: "simulate", Placeholder: "N", def: "0", Usage: "simulated backends to run inside this process",
			set: number(readCount, func(s *Settings) *int { return &s.Simulate }, 0, 1024),
		},
		{
			Name: "simulate-profile", Placeholder: "PROFILE", def: "8b", Usage: "what the simulated backends are: 8b, 32b or 70b",
			set: func(s *Settings, v string) (err error) {
				s.SimulateProfile, err = engine.ProfileNamed(v)
				return err
			},
		},
		{
			Name: "simulate-speed", Placeholder: "X", def: "1", Usage: "how many times faster than real ones the simulated backends are",
			set: number(readFloat, func(s *Settings) *float64 { return &s.SimulateSpeed }, math.SmallestNonzeroFloat32, 1e6),
		},
		{
			Name: "simulate-events", Usage: "let the simulated backends publish KV cache events, which the node reads",
			set: toggle(func(s *Settings) *bool { return &s.SimulateEvents }),
		},
	}
}

// SimulatedID names the simulated backends of a node, from 0.
func SimulatedID(i int) string { return fmt.Sprintf("sim-%d", i) }

// NewLogger makes a log of the format, text or json.
func NewLogger(w io.Writer, format string, level slog.Leveler) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	if format == "json" {
		return slog.New(slog.NewJSONHandler(w, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}
