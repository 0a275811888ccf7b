package config

import (
	"time"

	"kvca/proxy/accesslog"
)

// Telemetry are how the node is watched from outside.
type Telemetry struct {
	AccessLog                                     accesslog.Config
	TraceEndpoint, TraceService, TraceHeadersFile string
	TraceRatio                                    float64
}

func watchOptions() []*Option {
	return []*Option{
		{
			Name: "access-log", Placeholder: "FILE", DefaultNote: "none", Usage: "a line for each request; - is standard output",
			set: text(func(s *Settings) *string { return &s.Telemetry.AccessLog.Path }, notEmpty),
		},
		{
			Name: "access-log-format", Placeholder: "FORMAT", def: accesslog.JSON, Usage: "json or text",
			set: text(func(s *Settings) *string { return &s.Telemetry.AccessLog.Format }, func(v string) error { return oneOf(v, accesslog.JSON, accesslog.Text) }),
		},
		{
			Name: "access-log-ratio", Placeholder: "X", def: "1", Usage: "share of requests without error that get a line; errors always do",
			set: number(readFloat, func(s *Settings) *float64 { return &s.Telemetry.AccessLog.Ratio }, 0, 1),
		},
		{
			Name: "access-log-slow", Placeholder: "DURATION", def: "0s", Usage: "requests that take longer always get a line; 0 for none",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Telemetry.AccessLog.Slow }, 0, day),
		},
		{
			Name: "access-log-client", Placeholder: "HOW", def: accesslog.ClientNetwork,
			Usage: "what stands for the client's address: full, network (its /24 or /48), hash, none",
			set: text(func(s *Settings) *string { return &s.Telemetry.AccessLog.Client }, func(v string) error {
				return oneOf(v, accesslog.ClientFull, accesslog.ClientNetwork, accesslog.ClientHash, accesslog.ClientNone)
			}),
		},
		{
			Name: "trace-endpoint", Placeholder: "URL", DefaultNote: "OTEL_EXPORTER_OTLP_ENDPOINT, else none",
			Usage: "OpenTelemetry collector that spans are sent to, OTLP over HTTP, such as http://otel:4318",
			set:   text(func(s *Settings) *string { return &s.Telemetry.TraceEndpoint }, notEmpty),
		},
		{
			Name: "trace-ratio", Placeholder: "X", def: "-1", DefaultNote: "OTEL_TRACES_SAMPLER, else 1",
			Usage: "share of requests that begin a trace; those of clients that sent a traceparent go by that",
			set:   number(readFloat, func(s *Settings) *float64 { return &s.Telemetry.TraceRatio }, -1, 1),
		},
		{
			Name: "trace-headers-file", Placeholder: "FILE", DefaultNote: "none", Usage: "headers for the collector, a line NAME: VALUE each",
			set: text(func(s *Settings) *string { return &s.Telemetry.TraceHeadersFile }, CheckSecretFile),
		},
		{
			Name: "trace-service", Placeholder: "NAME", DefaultNote: "OTEL_SERVICE_NAME, else kvca", Usage: "the service's name in traces",
			set: text(func(s *Settings) *string { return &s.Telemetry.TraceService }, notEmpty),
		},
	}
}
