package trace

import (
	"fmt"
	"log/slog"
	"strings"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/net/http/httpguts"
)

// Config says where spans go.
type Config struct {
	// Endpoint is the collector's URL, such as http://otel:4318; /v1/traces is added
	// where it has no path. Empty: as OTEL_EXPORTER_OTLP_TRACES_ENDPOINT or
	// OTEL_EXPORTER_OTLP_ENDPOINT says, and without them there are no traces.
	Endpoint string
	// HeadersFile has headers for the collector, a line NAME: VALUE each, such as a
	// key. They are secrets: they win over OTEL_EXPORTER_OTLP_HEADERS, which shows in the
	// process's environment. Empty lines and those that begin with # are skipped.
	HeadersFile string
	// Ratio is the share of requests that begin a trace of their own, 0 to 1; those
	// of clients that sent a traceparent are traced as that says. Below zero:
	// as OTEL_TRACES_SAMPLER says, else all. A traced request costs some tens of
	// microseconds and two kilobytes to the collector.
	Ratio float64
	// Service is the service's name; empty: OTEL_SERVICE_NAME, else "kvca".
	Service string
	// Node and Version are this node's name and the program's version.
	Node, Version string
	// Address, if not nil, returns a backend's HOST:PORT.
	Address func(backend string) string
	// Logger reports failed exports.
	Logger *slog.Logger
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
}

// The only supported protocol, and its path for traces.
const (
	overHTTP   = "http/protobuf"
	tracesPath = "v1/traces"
)

// maxHeaders bounds the headers file.
const maxHeaders = 64 << 10

// headers reads the headers file. Errors name lines, never values.
func (c *Config) headers() (map[string]string, error) {
	if c.HeadersFile == "" {
		return nil, nil
	}
	text, err := filewatch.Read(c.HeadersFile, maxHeaders)
	if err != nil {
		return nil, fmt.Errorf("read the headers file: %w", err)
	}
	if text, err = document.Plain(text); err != nil {
		return nil, fmt.Errorf("the headers file %s %w", c.HeadersFile, err)
	}
	return parseHeaders(text)
}

func parseHeaders(text []byte) (map[string]string, error) {
	headers := make(map[string]string)
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, value, ok := strings.Cut(line, ":")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		if !ok || !validHeader(name, value) {
			return nil, fmt.Errorf("headers file, line %d: expected NAME: VALUE", i+1)
		}
		headers[name] = value
	}
	return headers, nil
}

func validHeader(name, value string) bool {
	return httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(value)
}
