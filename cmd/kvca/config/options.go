package config

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kvca/bench/engine"
	"kvca/proxy"
	"kvca/router"
	"kvca/state/blockmap"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// day is the upper bound of most durations.
const day = 24 * time.Hour

// Group is one section of options in help and the manual.
type Group struct {
	Title   string
	Options []*Option
}

// Groups returns the table of all options.
func Groups() []Group {
	return []Group{
		{"Addresses and names", addressOptions()},
		{"TLS", listenerTLSOptions()},
		{"Admin API", adminOptions()},
		{"Keys, limits and queue", accessOptions()},
		{"Cluster", clusterOptions()},
		{"Backends", append(backendOptions(), discoveryOptions()...)},
		{"Routing", routingOptions()},
		{"Prefill and decode apart", splitOptions()},
		{"KV index", indexOptions()},
		{"Requests", requestOptions()},
		{"Shutdown and log", shutdownOptions()},
		{"Access log and traces", telemetryOptions()},
		{"Simulated backends", simulateOptions()},
	}
}

// Options returns the options of all groups.
func Options() (list []*Option) {
	for _, group := range Groups() {
		list = append(list, group.Options...)
	}
	return list
}

func addressOptions() []*Option {
	return []*Option{
		{
			Name: "listen", Placeholder: "HOST:PORT", def: "127.0.0.1:8080", Usage: "address of the client API",
			set: text(func(s *Settings) *string { return &s.Listen }, checkAddress),
		},
		{
			Name: "admin", Placeholder: "HOST:PORT", def: "127.0.0.1:8081",
			Usage: "address of the admin API, metrics and dashboard; keep clients away from it",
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
			Usage: "network whose X-Forwarded-* headers are trusted",
			set: func(s *Settings, v string) error {
				prefix, err := readPrefix(v)
				s.Proxy.TrustedProxies = append(s.Proxy.TrustedProxies, prefix)
				return err
			},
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
			Usage: "block size in bytes of the canonical request (CBR); a multiple of 8, the same on all nodes",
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
			Name: "ttl", Placeholder: "DURATION", def: "10m", Usage: "how long an unused entry stays in the block map",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.BlockMap.TTL }, blockmap.MinTTL, blockmap.MaxTTL),
		},
		{
			Name: "max-index-bytes", Placeholder: "SIZE", def: "96MiB", Usage: "memory limit of the block map",
			set: sizeBetween(func(s *Settings) *int64 { return &s.BlockMap.MaxBytes }, blockmap.MinBytes, blockmap.MaxBytes),
		},
		{
			Name: "cbr-out", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "extra top-level field to ignore when matching prompts; a trailing * matches any suffix",
			set:   addField(fieldOut),
		},
		{
			Name: "cbr-in", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "field to hash before the messages, because the engine renders it into the prompt",
			set:   addField(fieldIn),
		},
		{
			Name: "cbr-behind", Reloadable: true, Placeholder: "[MODEL=]FIELD", Repeats: true,
			Usage: "field to hash after the last message, like unknown fields, so that a change costs one block",
			set:   addField(fieldBehind),
		},
		{
			Name: "cbr-order", Reloadable: true, Placeholder: "[MODEL=]ORDER", Repeats: true,
			Usage: "what the model's chat template prints first, if the default for its name is wrong; the same on all nodes: " + strings.Join(cbr.OrderNames, " or "),
			set:   setOrder,
		},
	}
}

func requestOptions() []*Option {
	return []*Option{
		{
			Name: "alias", Reloadable: true, Placeholder: "NAME=MODEL", Repeats: true, Usage: "another name for a model; backends get the real name",
			set: pair("NAME", "MODEL", false, func(s *Settings, name, model string) (bool, error) {
				_, again := s.Proxy.Aliases[name]
				s.Proxy.Aliases[name] = model
				return again, nil
			}),
		},
		{
			Name: "fallback", Reloadable: true, Placeholder: "MODEL=OTHER", Repeats: true,
			Usage: "model that answers when no backend of MODEL can; several are tried in order",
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
			Name: "path", Reloadable: true, Placeholder: "/PATH", Repeats: true, Usage: "extra engine path to pass through",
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
			Name: "max-body-bytes", Reloadable: true, Placeholder: "SIZE", def: "32MiB", Usage: "size limit of a request body",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Proxy.MaxBodyBytes }, 1<<10, 256<<30),
		},
		{
			Name: "body-budget", Placeholder: "SIZE", def: "1GiB", Usage: "memory limit for all request bodies in flight",
			set: sizeBetween(func(s *Settings) *int64 { return &s.Proxy.BodyBudget }, 1<<10, 1<<50),
		},
		{
			Name: "upload-idle", Reloadable: true, Placeholder: "DURATION", def: "10s", Usage: "how long a request's body may pause",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.UploadIdle }, time.Millisecond, time.Hour),
		},
		{
			Name: "write-idle", Reloadable: true, Placeholder: "DURATION", def: "1m", Usage: "how long a client may stop reading its answer",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.WriteIdle }, time.Millisecond, day),
		},
		{
			Name: "stream-keepalive", Reloadable: true, Placeholder: "DURATION", def: "15s", Usage: "interval of keep-alive comments in a silent stream; 0 for none",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.StreamKeepalive }, 0, day),
		},
		{
			Name: "max-websockets", Placeholder: "N", def: "1024", Reloadable: true, Usage: "limit on this node's WebSockets, including those being opened",
			set: number(readCount, func(s *Settings) *int { return &s.Proxy.MaxSockets }, 1, 1<<20),
		},
		{
			Name: "websocket-idle", Placeholder: "DURATION", def: "10m", Reloadable: true, Usage: "how long a WebSocket may be silent in both directions",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.SocketIdle }, time.Second, day),
		},
		{
			Name: "debug-headers", Reloadable: true, Usage: "add X-KVCA-* headers with the routing decision to answers",
			set: toggle(func(s *Settings) *bool { return &s.Proxy.DebugHeaders }),
		},
	}
}

func shutdownOptions() []*Option {
	return []*Option{
		{
			Name: "drain-delay", Reloadable: true, Placeholder: "DURATION", def: "0s",
			Usage: "how long a stopping node keeps accepting connections, so that load balancers see /readyz fail first",
			set:   durationBetween(func(s *Settings) *time.Duration { return &s.DrainDelay }, 0, day),
		},
		{
			Name: "drain-timeout", Reloadable: true, Placeholder: "DURATION", def: "60s", Usage: "how long requests in flight may take to finish at shutdown",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.DrainTimeout }, 0, day),
		},
		{
			Name: "log-level", Reloadable: true, Placeholder: "LEVEL", def: "info", Usage: "lowest level to log: debug, info, warn or error",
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
			Name: "simulate-profile", Placeholder: "PROFILE", def: "8b", Usage: "model size of the simulated backends: 8b, 32b or 70b",
			set: func(s *Settings, v string) (err error) {
				s.SimulateProfile, err = engine.ProfileNamed(v)
				return err
			},
		},
		{
			Name: "simulate-speed", Placeholder: "X", def: "1", Usage: "speed of the simulated backends relative to real ones",
			set: number(readFloat, func(s *Settings) *float64 { return &s.SimulateSpeed }, math.SmallestNonzeroFloat32, 1e6),
		},
		{
			Name: "simulate-events", Usage: "let the simulated backends publish KV cache events, which the node reads",
			set: toggle(func(s *Settings) *bool { return &s.SimulateEvents }),
		},
		{
			Name: "simulate-prefill", Placeholder: "N", def: "0", Usage: "how many of the simulated backends are prefill engines, for which the others decode",
			set: number(readCount, func(s *Settings) *int { return &s.SimulatePrefill }, 0, 1023),
		},
	}
}

// SimulatedID returns the ID of a node's i-th simulated backend.
func SimulatedID(i int) string { return fmt.Sprintf("sim-%d", i) }
