package config

import (
	"io"
	"log/slog"
	"time"

	"kvca/proxy/observe/accesslog"
)

// Telemetry holds the settings of the access log and of traces.
type Telemetry struct {
	AccessLog                                     accesslog.Config
	TraceEndpoint, TraceService, TraceHeadersFile string
	TraceRatio                                    float64
}

func telemetryOptions() []*Option {
	return []*Option{
		{
			Name: "access-log", Placeholder: "FILE", DefaultNote: "none", Usage: "file that gets one line per request; - is standard output",
			set: text(func(s *Settings) *string { return &s.Telemetry.AccessLog.Path }, notEmpty),
		},
		{
			Name: "access-log-format", Placeholder: "FORMAT", def: accesslog.JSON, Usage: "json or text",
			set: text(func(s *Settings) *string { return &s.Telemetry.AccessLog.Format }, func(v string) error { return oneOf(v, accesslog.JSON, accesslog.Text) }),
		},
		{
			Name: "access-log-ratio", Placeholder: "X", def: "1", Usage: "share of successful requests to log; errors are always logged",
			set: number(readFloat, func(s *Settings) *float64 { return &s.Telemetry.AccessLog.Ratio }, 0, 1),
		},
		{
			Name: "access-log-slow", Placeholder: "DURATION", def: "0s", Usage: "always log requests that take longer than this; 0 for off",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Telemetry.AccessLog.Slow }, 0, day),
		},
		{
			Name: "access-log-client", Placeholder: "HOW", def: accesslog.ClientNetwork,
			Usage: "how to log the client's address: full, network (its /24 or /48), hash or none",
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
			Usage: "share of requests to trace; a client's traceparent overrides it",
			set:   number(readFloat, func(s *Settings) *float64 { return &s.Telemetry.TraceRatio }, -1, 1),
		},
		{
			Name: "trace-headers-file", Placeholder: "FILE", DefaultNote: "none", Usage: "file with headers for the collector, one NAME: VALUE per line",
			set: text(func(s *Settings) *string { return &s.Telemetry.TraceHeadersFile }, CheckSecretFile),
		},
		{
			Name: "trace-service", Placeholder: "NAME", DefaultNote: "OTEL_SERVICE_NAME, else kvca", Usage: "the service's name in traces",
			set: text(func(s *Settings) *string { return &s.Telemetry.TraceService }, notEmpty),
		},
	}
}

// NewLogger returns a logger in the format "text" or "json".
func NewLogger(w io.Writer, format string, level slog.Leveler) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	if format == "json" {
		return slog.New(slog.NewJSONHandler(w, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}
